resource: note/{id}
read: { path: '/v1/notes/{id}' }
writes:
  - name: edit
    method: PUT
    path: /v1/notes/{id}
    body: { text: '{value}' }
    variants:
      - query: text=other
      - query: force=true
      - headers: { X-Mode: force }
      - body: { remark: x }
    faults:
      - { body: { fault: reject }, status: 422 }
      - { body: { fault: status }, status: 409 }
      - { body: { fault: raise }, status: 500 }
      - body: { fault: commit }
      - body: { fault: rollback }
      - body: { fault: nested }
      - body: { fault: swallow }
      - body: { fault: deferred }
      - body: { fault: respond }
      - body: { fault: stream }
      # The control case: nothing fails, and the write has no marker.
      - body: { text: plain }
