# Values that add a preset, two MCP servers and a volume for large uploads to an enabled gateway.
# To check them, save gateway.toml from the output of `helm template`, put the files that it names beside it, and run
# `ringfence gateway check --offline`. It warns about what this example omits, such as each tool's `digest`.
gateway:
  secrets: [upstreams]    # with the keys files.id and files.secret
  upstreams:
    files:
      preset: s3
      url: https://s3.example.com
      auth: {type: aws_sigv4, region: us-east-1, service: s3, access_key_id_file: files.id, secret_file: files.secret}
      listen: 0.0.0.0:7301
    # This server must listen only on 127.0.0.1, or agents could bypass the gateway.
    wiki:
      mcp: {url: "http://127.0.0.1:8080/mcp"}
      tools:
        update_page: {resource: "wiki/pages/{/id}"}
    # A server on standard I/O can read the gateway's secrets, so prefer a sidecar like `wiki`.
    tickets:
      mcp: {command: [/opt/mcp/tickets-mcp]}
      tools:
        close_ticket: {resource: "tickets/{/id}"}
  extraPorts:
    - {name: files, port: 7301}
  initContainers:
    # `restartPolicy` makes this a sidecar, which stops only after the gateway has finished its writes.
    # A container in `extraContainers` would stop at the same time as the gateway.
    - name: wiki
      image: registry.example.com/wiki-mcp:1.0
      restartPolicy: Always
    # The gateway's image has no shell or interpreter, so this needs a statically linked program.
    # For any other, build an image with both programs and set `gateway.image`.
    - name: copy-tickets
      image: registry.example.com/tickets-mcp:1.0
      command: [cp, /usr/bin/tickets-mcp, /opt/mcp/]
      volumeMounts: [{name: mcp, mountPath: /opt/mcp}]
  extraVolumes: [{name: mcp, emptyDir: {}}]
  extraVolumeMounts: [{name: mcp, mountPath: /opt/mcp, readOnly: true}]
  spoolVolume:
    ephemeral:
      volumeClaimTemplate:
        spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 20Gi}}}
