//! The arguments of `ringfence mcp`. The relay itself is tested in tests/e2e/gateway/tools.
use crate::harness::{ringfence, stderr};

#[test]
fn an_intent_store_is_rejected_with_its_upgrade_step() {
    let directory = tempfile::tempdir().unwrap();
    let store = directory.path().join("intents");
    let (mut by_option, mut by_variable) = (ringfence(), ringfence());
    by_option.args(["mcp", "--intent-store"]).arg(&store);
    by_variable.arg("mcp").env("RINGFENCE_NOTEBOOK", &store);

    for mut command in [by_option, by_variable] {
        let done = command.output().unwrap();
        assert_eq!(done.status.code(), Some(2), "{}", stderr(&done));
        assert!(stderr(&done).contains("behind the gateway, or use a job"), "{}", stderr(&done));
    }
    assert!(!store.exists());
}
