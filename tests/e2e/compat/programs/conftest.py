# These tests use a release's harness, so they run only in its tree.
collect_ignore = ["additions"]
