"""The gateway, in front of mock and real upstreams."""
