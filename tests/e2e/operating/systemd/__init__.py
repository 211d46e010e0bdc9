"""The package and the manual under a real systemd, in a virtual machine."""
