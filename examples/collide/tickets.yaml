# examples/tickets.rs: each event creates one ticket, with no expected version.
resource: ticket-queue/{id}
read: { path: '/v1/queues/{id}/tickets' }
writes:
  - name: create
    method: POST
    path: /v1/queues/{id}/tickets
    expect: none
    body: { source: collide, source_event_id: '{value}', title: disk full }
    variants: [{ query: force=true }]
