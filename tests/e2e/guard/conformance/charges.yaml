resource: note/{id}
read: { path: '/v1/notes/{id}/charges' }
writes:
  - name: charge
    method: POST
    path: /v1/notes/{id}/charges
    expect: none
    body: { reference: '{value}' }
    variants: [{ query: amount=500 }]
