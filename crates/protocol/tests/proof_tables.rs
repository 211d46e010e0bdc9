//! Generates the tables of proofs that the Python and TypeScript clients read. `RINGFENCE_RECORD=1` updates them.
use ringfence_protocol::{
    ErrorCode,
    proof::{Proof, Rule},
};
use std::{env, fs, path::Path};

const NOTICE: &str =
    "Generated from `crates/protocol/src/proof.rs` by that crate's test `proof_tables`. Do not edit.";

const PYTHON: &str = r#"
"""NOTICE"""

# The effect, and whether the proof covers earlier copies, keeps the key, is a lost response, and is waitable.
RULES = {
@rules}

# The status, and the proofs from a guard and from the gateway.
CODES = {
@codes}

# Each proof holds from its status up to the next.
STATUSES = [
@statuses]
"#;

const TYPESCRIPT: &str = r"
/** NOTICE */

/** The effect, and whether the proof covers earlier copies, keeps the key, is a lost response, and is waitable. */
export const RULES = {
@rules} as const;

/** The status, and the proofs from a guard and from the gateway. */
export const CODES = {
@codes} as const;

/** Each proof holds from its status up to the next. */
export const STATUSES = [
@statuses] as const;
";

struct Language {
    path: &'static str,
    template: &'static str,
    /// Formats an optional key and its values as one line.
    row: fn(Option<&str>, &str) -> String,
}

const LANGUAGES: [Language; 2] = [
    Language {
        path: "sdk/python/src/ringfence/_request/proof_table.py",
        template: PYTHON,
        row: |key, values| {
            let key = key.map(|key| format!("\"{key}\": ")).unwrap_or_default();
            format!("    {key}({}),\n", values.replace("true", "True").replace("false", "False"))
        },
    },
    Language {
        path: "sdk/typescript/src/request/proof-table.ts",
        template: TYPESCRIPT,
        row: |key, values| {
            format!("  {}[{values}],\n", key.map(|key| format!("{key}: ")).unwrap_or_default())
        },
    },
];

fn table(Language { template, row, .. }: &Language) -> String {
    let (mut codes, mut statuses, mut rules, mut proofs) =
        (String::new(), String::new(), String::new(), Vec::new());
    for code in ErrorCode::ALL {
        let (guard, gateway) = (code.proof_from_guard(), code.proof_from_gateway());
        codes += &row(Some(code.as_str()), &format!("{}, \"{guard:?}\", \"{gateway:?}\"", code.status()));
        proofs.extend([guard, gateway]);
    }
    for status in (300..600).filter(|&it| it == 300 || Proof::of_status(it) != Proof::of_status(it - 1)) {
        statuses += &row(None, &format!("{status}, \"{:?}\"", Proof::of_status(status)));
        proofs.push(Proof::of_status(status));
    }

    proofs.sort_by_key(|proof| format!("{proof:?}"));
    proofs.dedup();
    for proof in proofs {
        let Rule { effect, covers_earlier, keeps_key, is_lost, is_waitable } = proof.rule();
        let values = format!("\"{effect:?}\", {covers_earlier}, {keeps_key}, {is_lost}, {is_waitable}");
        rules += &row(Some(&format!("{proof:?}")), &values);
    }

    let text = template.trim_start().replace("NOTICE", NOTICE);
    text.replace("@rules", &rules).replace("@codes", &codes).replace("@statuses", &statuses)
}

#[test]
fn the_tables_of_the_other_clients_are_current() {
    for language in &LANGUAGES {
        let (path, text) = (Path::new("../..").join(language.path), table(language));
        if env::var_os("RINGFENCE_RECORD").is_some() {
            fs::write(&path, &text).unwrap();
        }
        let stored = fs::read_to_string(path).unwrap();
        assert_eq!(stored, text, "{} is stale; run this test with RINGFENCE_RECORD=1", language.path);
    }
}
