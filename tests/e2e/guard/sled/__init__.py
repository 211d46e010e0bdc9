"""The Rust guard on sled."""
