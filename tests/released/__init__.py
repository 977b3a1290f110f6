"""The interfaces and stored data of released versions still work with this one."""
