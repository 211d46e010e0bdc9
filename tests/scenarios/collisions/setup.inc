# Runs before each recorded scenario. tests/e2e/gateway/collisions/replay generates the other files here.
brief
file id AKIDOFTHESCENARIOS00

# Forced pushes are left to the check for lost updates, as in the recorded runs.
rules '{"scope": "code/**", "when": ["discard"], "approval": "none"}, {"scope": "github/**", "when": ["discard"], "approval": "none"}'

# The response to a request that the real gateway did not send, such as a write without its pin.
upstream 418 --always --when ' /'

# The MCP servers were programs. Over HTTP, they have the legacy handshake and no stream of notifications.
upstream 400 --always --hidden --when '"server/discover"'
upstream 202 --always --hidden --when '"notifications/initialized"'
upstream 405 --always --hidden --when 'GET /' --when text/event-stream

define approve-pending
| approver GET /v1/approvals?state=pending
| save approval /items/0/id
| save fingerprint /items/0/fingerprint
| approver POST /v1/approvals/${approval}/approve '{"fingerprint": "${fingerprint}"}'
