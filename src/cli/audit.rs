//! `ringfence audit …`: the journal, read, exported, checked and opened.
mod explain;
mod reconcile;
mod records;

use super::{
    failure::Failure,
    keys::Paging,
    local::{Unfinished, expect_file, write_private},
    output,
    show::{Output, Rows, optional, say, show, word},
    target::Target,
};
use crate::ids;
use clap::Subcommand;
use ringfence_audit::{AuditKey, Trust, Verified, decrypt, verify};
use ringfence_client::{AuditExport, AuditFilter};
use ringfence_protocol::{
    OperationId, Role, RunId, Scope,
    body::{AuditHead, AuditRecord, Page},
    jws::Jwks,
};
use std::{
    fs::File,
    io::{self, BufReader, Write},
    path::{Path, PathBuf},
    process::ExitCode,
};

/// What was asked for and what came of it.
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  ringfence audit list --resource release/prod-eu
  ringfence audit explain op_01J…                        who asked for it, what came of it, what the target says
  ringfence audit reconcile                              what the cluster and the targets' receipts don't agree on
  ringfence audit head --output json > head.json         keep it elsewhere: it proves what there was
  ringfence audit export journal.jsonl
  ringfence audit verify journal.jsonl --head head.json  offline, without the key
  ringfence audit decrypt journal.jsonl --key-file audit.key")]
pub(crate) enum AuditCommand {
    /// List records, the oldest first.
    List {
        /// What concerns this run only.
        #[arg(long)]
        run: Option<RunId>,
        /// What concerns this resource or scope only.
        #[arg(long)]
        resource: Option<Scope>,
        /// What concerns this operation only.
        #[arg(long)]
        operation: Option<OperationId>,
        /// Only records with a greater number.
        #[arg(long, value_name = "NUMBER")]
        after: Option<u64>,
        #[command(flatten)]
        paging: Paging,
    },
    /// List the records of one run, with its own credential or that of who created it.
    Run {
        /// Which.
        run: RunId,
        #[command(flatten)]
        paging: Paging,
    },
    /// Say what became of an operation: who asked for it, under which key and fingerprint, and what came back.
    Explain {
        /// Which.
        operation: OperationId,
    },
    /// Hold the operations that the cluster knows against the receipts that targets sent. Exits with 1 where they differ.
    Reconcile {
        /// Operations within this scope only.
        #[arg(long)]
        resource: Option<Scope>,
        /// Only records with a greater number.
        #[arg(long, value_name = "NUMBER")]
        after: Option<u64>,
        /// Also list the writes for which nobody has claimed an operation, and exit with 1 where there are any: for targets that
        /// take no other ones.
        #[arg(long)]
        strict: bool,
    },
    /// Add what a target did: for targets without a guard that sends its receipts.
    Receipt {
        /// The body of `POST /v1/audit`, YAML or JSON; `-` for standard input.
        file: PathBuf,
    },
    /// Show where the journal stood when it was last signed.
    Head,
    /// Write the whole journal to a file, its records sealed.
    Export {
        /// Include the records of all tenants. Requires the operator token.
        #[arg(long)]
        all_tenants: bool,
        /// The file, which must not be there yet.
        file: PathBuf,
    },
    /// Check an export: offline, and without the key that it is sealed with.
    Verify {
        /// The export.
        file: PathBuf,
        /// The cluster's public keys, as /.well-known/jwks.json gives them. Absent: those that the export names itself,
        /// which shows that it is whole, and not whose it is. May be given again, for keys that are no longer in use.
        #[arg(long, value_name = "FILE")]
        keys: Vec<PathBuf>,
        /// A head that was kept elsewhere (`ringfence audit head --output json`): the export must have what it covers.
        #[arg(long, value_name = "FILE")]
        head: Option<PathBuf>,
    },
    /// Write the records of an export in clear, one JSON document a line.
    Decrypt {
        /// The export.
        file: PathBuf,
        /// The key (`audit.key_file`). Absent: the journal of a cluster that has none.
        #[arg(long, value_name = "FILE")]
        key_file: Option<PathBuf>,
    },
    /// Make a key for `audit.key_file`.
    Keygen {
        /// The file, which must not be there yet.
        file: PathBuf,
    },
}

pub(crate) async fn run(command: AuditCommand, target: &Target, how: Output) -> Result<ExitCode, Failure> {
    let client = || target.client(Role::Auditor);
    match command {
        AuditCommand::List { run, resource, operation, after, paging } => {
            let filter = AuditFilter { run, resource, operation, after, page: paging.page() };
            show(how, &client()?.audit(&filter).await?)
        }
        AuditCommand::Run { run, paging } => {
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
            target.client(Role::Target)?.add_receipt(&super::input::document::read(&file)?).await?;
            output::note("the journal has it");
            Ok(ExitCode::SUCCESS)
        }
        AuditCommand::Head => show(how, &client()?.audit_head().await?),
        AuditCommand::Export { file, all_tenants } => {
            refuse_taken(&file)?;
            let export = if all_tenants {
                target.client(Role::Operator)?.export_cluster_audit().await?
            } else {
                client()?.export_audit().await?
            };
            save(export, &file).await?;
            output::note(&format!("wrote {}: check it with `ringfence audit verify`", file.display()));
            Ok(ExitCode::SUCCESS)
        }
        AuditCommand::Verify { file, keys, head } => check(&file, &keys, head.as_deref(), how),
        AuditCommand::Decrypt { file, key_file } => open(&file, key_file.as_deref()),
        AuditCommand::Keygen { file } => {
            refuse_taken(&file)?;
            write_private(&file, new_key().as_bytes()).map_err(|error| unusable(&file, error))?;
            output::note(&format!("wrote {}: name it in audit.key_file of every node", file.display()));
            Ok(ExitCode::SUCCESS)
        }
    }
}

async fn save(mut export: AuditExport, file: &Path) -> Result<(), Failure> {
    let failed = |error| unusable(file, error);
    let mut new = Unfinished::begin(file).map_err(failed)?;
    while let Some(piece) = export.next_piece().await? {
        new.file.write_all(&piece).map_err(failed)?;
    }
    new.file.sync_all().and_then(|()| new.put_in_place()).map_err(failed)
}

/// A new key, as its file has it.
pub(super) fn new_key() -> String {
    format!("{}\n", AuditKey::new(ids::secret_bytes()).to_text())
}

fn unusable(file: &Path, error: impl std::fmt::Display) -> Failure {
    Failure::local(&format!("{} can't be used", file.display()), error)
}

fn refuse_taken(file: &Path) -> Result<(), Failure> {
    expect_file(file)?;
    if file.exists() {
        return Err(Failure::Local(format!("{} is there already, and is left alone", file.display())));
    }
    Ok(())
}

fn read<T: serde::de::DeserializeOwned>(file: &Path) -> Result<T, Failure> {
    let text = ringfence_input::file::read_config(file).map_err(|error| unusable(file, error))?;
    serde_json::from_str(&text).map_err(|error| unusable(file, error))
}

fn check(file: &Path, keys: &[PathBuf], head: Option<&Path>, how: Output) -> Result<ExitCode, Failure> {
    let kept = head.map(read::<AuditHead>).transpose()?.map(|head| head.signed);
    let keys = keys.iter().map(|file| read::<Jwks>(file)).collect::<Result<Vec<_>, _>>()?;
    let all =
        |sets: Vec<Jwks>| Jwks { keys: sets.into_iter().flat_map(|set| set.keys).collect(), cluster: None };
    let trust = Trust { keys: (!keys.is_empty()).then(|| all(keys)), kept };
    let export = File::open(file).map_err(|error| unusable(file, error))?;
    let verified = verify(BufReader::new(export), &trust)
        .map_err(|fault| Failure::local(&format!("{} does not hold", file.display()), fault))?;
    say(how, &verified, || {
        let Verified { first, last, heads, head, keys, .. } = &verified;
        format!(
            "records {first} to {last} hold, {heads} signed heads among them\ncluster {}, incarnation {}\nroot {}\ngeneration of the configuration {}\nsigned by one of: {}",
            head.iss,
            head.inc,
            head.root,
            head.generation,
            keys.join(", ")
        )
    })?;
    if verified.heads_of_other_keys > 0 {
        output::note(&format!(
            "{} of the heads were signed with other keys, as before a change of keys: give those too (--keys) to check them",
            verified.heads_of_other_keys
        ));
    }
    if verified.kept_is_too_old {
        output::note("the head that was kept is of records that are no longer there: it shows nothing");
    }
    if trust.keys.is_none() {
        output::note("the keys are those that the export names itself: compare them, or give --keys");
    }
    // What was to be shown was not.
    Ok(if verified.kept_is_too_old { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

fn open(file: &Path, key_file: Option<&Path>) -> Result<ExitCode, Failure> {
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
    match opened.map_err(|fault| Failure::local(&format!("{} can't be opened", file.display()), fault))? {
        0 => Err(Failure::Local("no record opens with this key".to_owned())),
        _ => Ok(ExitCode::SUCCESS),
    }
}

/// What a table says of a record.
const HEADER: &[&str] =
    &["SEQ", "AT", "STAGE", "EVENT", "WHO", "RUN", "RESOURCE", "LEASE", "FENCE", "CAME TO"];

fn row(record: &AuditRecord) -> Vec<String> {
    vec![
        record.seq.to_string(),
        record.at.to_string(),
        word(&record.stage),
        record.event.clone(),
        optional(record.principal.as_ref()),
        optional(record.run.as_ref()),
        optional(record.resource.as_ref()),
        optional(record.lease.as_ref()),
        optional(record.fence.as_ref()),
        optional(record.error.as_ref().or(record.to_state.as_ref())),
    ]
}

impl Rows for Page<AuditRecord> {
    fn header() -> &'static [&'static str] {
        HEADER
    }

    fn rows(&self) -> Vec<Vec<String>> {
        self.items.iter().map(row).collect()
    }

    fn below(&self) -> Option<String> {
        self.next_cursor.as_ref().map(|cursor| format!("more: --cursor {cursor}"))
    }
}

impl Rows for AuditHead {
    fn header() -> &'static [&'static str] {
        &["SIZE", "GENERATION", "AT", "ROOT"]
    }

    fn rows(&self) -> Vec<Vec<String>> {
        vec![vec![self.size.to_string(), self.generation.to_string(), self.at.to_string(), self.root.clone()]]
    }
}
