//! `ringfence audit`: queries, exports, verifies and decrypts the audit journal.
pub(crate) mod changes;
mod explain;
mod reconcile;
pub(crate) mod records;
mod rows;

use crate::shared::{
    connection::ConnectionArgs,
    failure::Failure,
    listing::Listing,
    local::{expect_file, temporary_file, write_private},
    options::Paging,
    output,
    runs::{RunArg, list_of_job},
    show::{Output, print_result, show, table},
};
use clap::Subcommand;
use ringfence_audit::{AuditKey, Trust, Verified, decrypt, verify};
use ringfence_client::{AuditExport, AuditFilter};
use ringfence_protocol::{
    OperationId, Role, Scope,
    api::{AuditHead, AuditRecord, Page},
    jws::Jwks,
};
use std::{
    fs::File,
    io::{self, BufReader, Write},
    path::{Path, PathBuf},
    process::ExitCode,
};

/// Query, export and verify the audit journal.
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  ringfence audit list --resource release/prod-eu --event target.receipt
  ringfence audit explain op_01J…                        # requester, outcome and receipts
  ringfence audit reconcile                              # compare operations with receipts
  ringfence audit head --output json > head.json         # store elsewhere to detect tampering
  ringfence audit export journal.jsonl
  ringfence audit verify journal.jsonl --head head.json  # offline, without the encryption key
  ringfence audit decrypt journal.jsonl --key-file audit.key")]
pub(crate) enum AuditCommand {
    /// List audit records, oldest first.
    List {
        /// Filter by the ID of a run, or by the name of a job with all its attempts.
        #[arg(long)]
        run: Option<RunArg>,
        /// Filter by resource or scope.
        #[arg(long)]
        resource: Option<Scope>,
        /// Filter by operation ID.
        #[arg(long)]
        operation: Option<OperationId>,
        /// Filter by event, such as `target.receipt` for the writes that guards and gateways have reported.
        #[arg(long, value_name = "NAME")]
        event: Option<String>,
        /// Start after this sequence number.
        #[arg(long, value_name = "NUMBER")]
        after: Option<u64>,
        #[command(flatten)]
        paging: Paging,
    },
    /// List the records of one run, using its own credential or its creator's token.
    Run {
        /// ID of the run, or name of a job with all its attempts.
        run: RunArg,
        #[command(flatten)]
        paging: Paging,
    },
    /// Show an operation's requester, idempotency key, fingerprint, result and history.
    Explain {
        /// ID of the operation to explain.
        operation: OperationId,
    },
    /// Compare operations with the receipts that targets sent. Exits with 1 if they differ.
    Reconcile {
        /// Compare only operations within this scope.
        #[arg(long)]
        resource: Option<Scope>,
        /// Start after this sequence number.
        #[arg(long, value_name = "NUMBER")]
        after: Option<u64>,
        /// Also list writes that have no operation, and exit with 1 if there are any. Use this if every write
        /// should have one.
        #[arg(long)]
        strict: bool,
    },
    /// Record a receipt for a target that has no guard to send it.
    Receipt {
        /// The body of `POST /v1/audit`, YAML or JSON; `-` for standard input.
        file: PathBuf,
    },
    /// Show the journal's latest signed tree head.
    Head,
    /// Export the journal to a file. Records stay encrypted.
    Export {
        /// Include the records of all tenants. Requires the operator token.
        #[arg(long)]
        all_tenants: bool,
        /// Output file, which must not exist.
        file: PathBuf,
    },
    /// Verify an export offline, without the encryption key.
    Verify {
        /// Export file to verify.
        file: PathBuf,
        /// Public keys of the cluster, saved from /.well-known/jwks.json; may be repeated to include retired
        /// keys. Default: the keys embedded in the export, which prove its consistency but not its origin.
        #[arg(long, value_name = "FILE")]
        keys: Vec<PathBuf>,
        /// Signed tree head saved earlier with `ringfence audit head --output json`. The export must contain
        /// the records that it covers.
        #[arg(long, value_name = "FILE")]
        head: Option<PathBuf>,
    },
    /// Decrypt an export and print one JSON record per line.
    Decrypt {
        /// Export file to decrypt.
        file: PathBuf,
        /// Encryption key file (`audit.key_file`). Omit it if the cluster has no audit key.
        #[arg(long, value_name = "FILE")]
        key_file: Option<PathBuf>,
    },
    /// Generate an encryption key for `audit.key_file`.
    Keygen {
        /// Output file, which must not exist.
        file: PathBuf,
    },
}

pub(crate) async fn run(
    command: AuditCommand,
    target: &ConnectionArgs,
    how: Output,
) -> Result<ExitCode, Failure> {
    let client = || target.client(Role::Auditor);
    match command {
        AuditCommand::List { run, resource, operation, event, after, paging } => {
            let run = match run {
                None => None,
                Some(RunArg::Id(id)) => Some(id),
                Some(RunArg::Job(name)) => {
                    let client = client()?;
                    let listing = Listing::new(&client)
                        .with("resource", resource)
                        .with("operation", operation)
                        .with("event", event)
                        .with("after", after);
                    let url_of = |run| listing.clone().with("run", Some(run)).url("/v1/audit");
                    return show_records(how, list_of_job(&client, &name, paging, url_of).await?);
                }
            };
            let filter = AuditFilter { run, resource, operation, event, after, page: paging.page() };
            let mut response = client()?.audit(&filter).await?;
            if let Some(scope) = filter.resource.as_ref().filter(|_| how == Output::Table) {
                changes::show_first(&mut response.body.items, scope);
            }
            show(how, &response)
        }
        AuditCommand::Run { run: RunArg::Job(name), paging } => {
            let url_of = |run| format!("/v1/runs/{run}/journal");
            show_records(how, list_of_job(&target.client(Role::Orchestrator)?, &name, paging, url_of).await?)
        }
        AuditCommand::Run { run: RunArg::Id(run), paging } => {
            show(how, &target.client(Role::Orchestrator)?.run_journal(run, &paging.page()).await?)
        }
        AuditCommand::Explain { operation } => {
            explain::explain(&client()?, operation, how).await?;
            Ok(ExitCode::SUCCESS)
        }
        AuditCommand::Reconcile { resource, after, strict } => {
            reconcile::reconcile(&client()?, resource.as_ref(), after, strict, how).await
        }
        AuditCommand::Receipt { file } => {
            target.client(Role::Target)?.add_receipt(&crate::shared::input::document::read(&file)?).await?;
            output::note("receipt recorded");
            Ok(ExitCode::SUCCESS)
        }
        AuditCommand::Head => show(how, &client()?.audit_head().await?),
        AuditCommand::Export { file, all_tenants } => {
            require_new_file(&file)?;
            let export = if all_tenants {
                target.client(Role::Operator)?.export_cluster_audit().await?
            } else {
                client()?.export_audit().await?
            };
            save(export, &file).await?;
            output::note(&format!("wrote {}: check it with `ringfence audit verify`", file.display()));
            Ok(ExitCode::SUCCESS)
        }
        AuditCommand::Verify { file, keys, head } => verify_export(&file, &keys, head.as_deref(), how),
        AuditCommand::Decrypt { file, key_file } => decrypt_export(&file, key_file.as_deref()),
        AuditCommand::Keygen { file } => {
            require_new_file(&file)?;
            write_private(&file, new_key().as_bytes()).map_err(|error| unusable(&file, error))?;
            output::note(&format!("wrote {}: set it as audit.key_file on every node", file.display()));
            Ok(ExitCode::SUCCESS)
        }
    }
}

async fn save(mut export: AuditExport, file: &Path) -> Result<(), Failure> {
    let failed = |error| unusable(file, error);
    let mut new = temporary_file(file).map_err(failed)?;
    let bar = crate::shared::progress::bytes("exporting the journal", None);
    while let Some(piece) = export.next_chunk().await? {
        new.write_all(&piece).map_err(failed)?;
        bar.inc(piece.len() as u64);
    }
    ringfence_platform::sync_all(new.as_file()).map_err(failed)?;
    new.persist(file).map(drop).map_err(|error| failed(error.error))
}

/// Generates an audit key in the key file format.
pub fn new_key() -> String {
    format!("{}\n", AuditKey::new(rand::random()).to_text())
}

fn unusable(file: &Path, error: impl std::fmt::Display) -> Failure {
    Failure::local(&format!("cannot use {}", file.display()), error)
}

fn require_new_file(file: &Path) -> Result<(), Failure> {
    expect_file(file)?;
    if file.exists() {
        return Err(Failure::Local(format!(
            "{} already exists; move it or choose another path",
            file.display()
        )));
    }
    Ok(())
}

fn read<T: serde::de::DeserializeOwned>(file: &Path) -> Result<T, Failure> {
    let text = ringfence_input::file::read_config(file).map_err(|error| unusable(file, error))?;
    serde_json::from_str(&text).map_err(|error| unusable(file, error))
}

fn verify_export(
    file: &Path,
    keys: &[PathBuf],
    head: Option<&Path>,
    how: Output,
) -> Result<ExitCode, Failure> {
    let kept = head.map(read::<AuditHead>).transpose()?.map(|head| head.signed);
    let keys = keys.iter().map(|file| read::<Jwks>(file)).collect::<Result<Vec<_>, _>>()?;
    let all =
        |sets: Vec<Jwks>| Jwks { keys: sets.into_iter().flat_map(|set| set.keys).collect(), cluster: None };
    let trust = Trust { keys: (!keys.is_empty()).then(|| all(keys)), kept };
    let export = File::open(file).map_err(|error| unusable(file, error))?;
    let size = export.metadata().ok().filter(std::fs::Metadata::is_file).map(|metadata| metadata.len());
    let export = crate::shared::progress::bytes("verifying the export", size).wrap_read(export);
    let verified = verify(BufReader::new(export), &trust)
        .map_err(|fault| Failure::local(&format!("{} failed verification", file.display()), fault))?;
    print_result(how, &verified, || {
        let Verified { first, last, heads, head, keys, .. } = &verified;
        format!(
            "records {first} to {last} verified, including {heads} signed tree heads\ncluster {}, \
             incarnation {}\nroot {}\nconfiguration generation {}\nsigned by one of: {}",
            head.iss,
            head.inc,
            head.root,
            head.generation,
            keys.join(", ")
        )
    })?;
    if verified.heads_of_other_keys > 0 {
        output::note(&format!(
            "{} tree heads were signed with other keys, possibly before a key rotation; pass those \
             keys with --keys to verify them",
            verified.heads_of_other_keys
        ));
    }
    if verified.kept_is_too_old {
        output::note(
            "the saved tree head covers only records that are no longer retained, so it proves \
             nothing; pass a newer one with --head",
        );
    }
    if trust.keys.is_none() {
        output::note(
            "verified with the keys embedded in the export; compare them with the cluster's keys, or \
             pass --keys",
        );
    }
    // Fail if the check that `--head` requested could not be made.
    Ok(if verified.kept_is_too_old { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

fn decrypt_export(file: &Path, key_file: Option<&Path>) -> Result<ExitCode, Failure> {
    let key = match key_file {
        None => AuditKey::OPEN,
        Some(key_file) => {
            let text =
                ringfence_input::file::read_config(key_file).map_err(|error| unusable(key_file, error))?;
            AuditKey::from_text(&text).map_err(|error| unusable(key_file, error))?
        }
    };
    let export = File::open(file).map_err(|error| unusable(file, error))?;
    // Print nothing from a file that does not verify. A pipe can be read only once, and is verified as it is decrypted.
    if file.is_file() {
        verify(BufReader::new(&export), &Trust { keys: None, kept: None })
            .map_err(|fault| Failure::local(&format!("{} failed verification", file.display()), fault))?;
        io::Seek::rewind(&mut &export).map_err(|error| unusable(file, error))?;
    }
    let opened = decrypt(BufReader::new(export), &key, |record| {
        output::line(&serde_json::to_string(record).map_err(io::Error::other)?)
    });
    match opened.map_err(|fault| Failure::local(&format!("failed to decrypt {}", file.display()), fault))? {
        0 => Err(Failure::Local(
            "no record can be decrypted with this key; pass the cluster's audit key with --key-file"
                .to_owned(),
        )),
        _ => Ok(ExitCode::SUCCESS),
    }
}

/// Prints the records of several runs in the order of the journal.
fn show_records(how: Output, mut items: Vec<AuditRecord>) -> Result<ExitCode, Failure> {
    items.sort_by_key(|record| record.seq);
    let page = Page { items, next_cursor: None };
    print_result(how, &page, || table(&page)).map(|()| ExitCode::SUCCESS)
}
