# examples/payments/main.rs: independent refunds of a captured order. The provider is slow and drops responses.
resource: payment/{id}
read: { path: '/v1/payments/{id}' }
create:
  - { name: intend, method: POST, path: /v1/payments, expect: none, body: { order: '{id}', amount_minor: 1000000000 } }
  - { name: capture, method: POST, path: '/v1/payments/{id}/capture', expect: none }
writes:
  - name: refund
    method: POST
    path: /v1/payments/{id}/refunds
    expect: none
    body: { instruction: '{value}', amount_minor: '{number}' }
    variants: [{ query: force=true }]
