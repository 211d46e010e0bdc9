//! Client profiles: a directory with a cluster's addresses, its CA certificate and a token file for each role.
pub use ringfence_client::settings::{CA_FILE, PROFILE_FILE, Profile, read_token, token_file_name};
