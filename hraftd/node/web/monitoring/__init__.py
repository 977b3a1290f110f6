"""What monitoring systems read: metrics, and the paths of probes."""
