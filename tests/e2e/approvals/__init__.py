"""Rules, approvals, the audit journal, and the console and webhooks that show them."""
