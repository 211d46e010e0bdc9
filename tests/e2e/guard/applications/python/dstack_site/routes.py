"""The owner's two lists. dstack reads with POST, so it has no direct read."""

_PROJECT = "project/{project_name}"
_READS = f"""
    server/get_info auth/list_providers backends/list_types events/list files/get_archive_by_hash
    users/list users/get_user users/public_keys/list projects/list projects/list_only_no_fleets
    projects/{{project_name}}/get fleets/list instances/list runs/list volumes/list
    {_PROJECT}/fleets/list {_PROJECT}/fleets/get {_PROJECT}/instances/get
    {_PROJECT}/instances/get_instance_health_checks {_PROJECT}/repos/list {_PROJECT}/repos/get
    {_PROJECT}/runs/get {_PROJECT}/logs/poll {_PROJECT}/secrets/list {_PROJECT}/secrets/get
    {_PROJECT}/gateways/list {_PROJECT}/gateways/get {_PROJECT}/volumes/list {_PROJECT}/volumes/get
    {_PROJECT}/exports/list {_PROJECT}/imports/list"""
READS = [f"POST /api/{path}" for path in _READS.split()]

# These store files, call a cloud, or pass the request on to another service.
_OUTSIDE = f"""
    files/upload_archive sshproxy/get_upstream {_PROJECT}/repos/upload_code
    {_PROJECT}/gateways/delete {_PROJECT}/volumes/delete"""
_PROXIED = ["/proxy/services/{project_name}/{run_name}", "/proxy/services/{project_name}/{run_name}/{path}"]
CLOSED = [
    *(f"POST /api/{path}" for path in _OUTSIDE.split()),
    *(f"{method} {path}" for method in ("DELETE", "PATCH", "POST", "PUT") for path in _PROXIED),
    "POST /proxy/models/{project_name}/chat/completions",
]
