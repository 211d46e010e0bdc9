"""The API references of the SDKs. `python` and `typescript` read a public API, and `page` renders it."""
