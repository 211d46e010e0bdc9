"""One black-box suite that every guard adapter passes, in Rust, Python and TypeScript."""
