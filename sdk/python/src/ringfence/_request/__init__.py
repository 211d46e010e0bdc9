"""An outgoing request to a guard or a gateway: its body, its resends and what its response proves."""
