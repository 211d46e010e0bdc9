"""Company networks: the outbound proxy, private CAs, TLS files and gateway reports."""
