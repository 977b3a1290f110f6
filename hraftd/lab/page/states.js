/** The states of a process and of a wire, as requests and events spell them; see states.py. */
export const PROCESS = { running: "up", paused: "paused", stopped: "down" };
export const WIRE = { healthy: "healthy", slow: "slow", cut: "cut" };
