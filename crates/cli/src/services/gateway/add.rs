//! `ringfence gateway add`
use super::{
    address::Address,
    text::{preset_help, print},
};
use crate::{
    access::policy::file::{PolicyFile, reported_upstreams},
    shared::{
        connection::ConnectionArgs,
        failure::Failure,
        gateway_store::{self, COPIES, KEY_ID, NewEntry, POLICY, SECRET, Store},
        output, prompt, signals, token_access,
    },
};
use clap::Args;
use ringfence_exec::confine::GATEWAY_PATH_FILE;
use ringfence_gateway::{Config, LISTENER, Preset, Stanza, Verdict};
use ringfence_input::file::read_config;
use ringfence_process::lock::{DirectoryLock, LockError};
use ringfence_protocol::Name;
use std::{
    fs,
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};
use toml_edit::DocumentMut;

/// The first start replaces the port with a free one.
const UNCHOSEN_LISTENER: &str = "listen = \"127.0.0.1:0\"\n";
const RELOAD_TIMEOUT: Duration = Duration::from_secs(5);
const RELOAD_POLL: Duration = Duration::from_millis(100);

/// Add an upstream to the configuration: store its secret, test it, and offer a starter policy.
///
/// Asks for the secret, or reads it from standard input, and stores it in ~/.local/state/ringfence or below
/// XDG_STATE_HOME. If the test fails, nothing is changed. `ringfence up` then runs the gateway and installs the policy.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence gateway add git --global
  ringfence gateway add kubernetes --context prod
  gh auth token | ringfence gateway add github
  ringfence gateway add s3 https://s3.eu-west-1.amazonaws.com --username ACCESS_KEY_ID")]
pub(super) struct AddArgs {
    #[arg(help = preset_help())]
    preset: Preset,
    /// Base URL of the API, or clone URL of a git repository. Default: the `origin` remote, or the hosted service.
    url: Option<String>,
    /// Name of the upstream, and first segment of its resources. Default: one that suits the preset.
    #[arg(long)]
    name: Option<Name>,
    /// Access key ID for s3, or user for git and terraform. Default: the user in the URL, or `ringfence`.
    #[arg(long)]
    username: Option<String>,
    /// Region for s3. Default: the one in the URL, or us-east-1.
    #[arg(long)]
    region: Option<Name>,
    /// CA certificate (PEM) of the upstream, or its self-signed certificate. Default: the CAs of the system.
    #[arg(long, value_name = "FILE")]
    upstream_ca_file: Option<PathBuf>,
    #[command(flatten)]
    renewable: super::renewable::RenewableArgs,
    /// Decline the starter policy. Default: ask on a terminal, and otherwise accept it.
    #[arg(long)]
    no_policy: bool,
    /// For s3 and kubernetes, store the state of each object before a write, for `run undo`. Default: ask on a
    /// terminal, and otherwise do not.
    #[arg(long)]
    record_earlier_states: bool,
    /// Replace the credential of the upstream that has this preset and URL, and keep its other settings. Without
    /// --keep-env, a program keeps the names of its stored variables.
    #[arg(long, conflicts_with_all = ["record_earlier_states", "upstream_ca_file"])]
    replace: bool,
    /// Do not test the secret against the upstream.
    #[arg(long)]
    offline: bool,
}

impl AddArgs {
    fn name(&self) -> &str {
        self.name.as_ref().map_or(self.preset.default_name(), Name::as_str)
    }

    fn failure(&self, cause: &str) -> Failure {
        let result = if self.replace { "keeps its old credential" } else { "was not added" };
        Failure::Local(format!("`{}` {result}: {cause}", self.name()))
    }

    /// Names a further host after itself. Two upstreams for one URL would both lose their claim on its host.
    fn choose_name(&mut self, old: &str, address: &Address) -> Result<(), Failure> {
        let document: DocumentMut = old.parse().unwrap_or_default();
        let Some((all, url)) =
            document.get("upstreams").and_then(|all| all.as_table_like()).zip(address.url.as_deref())
        else {
            return Ok(());
        };

        let has = |upstream: &toml_edit::Item, key: &str, value: &str| {
            upstream.get(key).and_then(|it| it.as_str()) == Some(value)
        };
        if let Some((name, _)) =
            all.iter().find(|(_, it)| has(it, "url", url) && has(it, "preset", self.preset.name()))
        {
            if !self.replace {
                return Err(Failure::Usage(format!(
                    "the upstream `{name}` exists, and serves all of {url}; to change its credential, add --replace"
                )));
            }
            self.name = self.name.take().or_else(|| name.parse().ok());
        } else if self.name.is_none() && all.contains_key(self.name()) {
            self.name = url.split('/').nth(2).and_then(|host| host.replace(':', "-").parse().ok());
        }
        Ok(())
    }

    /// Returns the user or the access key ID, and rejects the options that the preset would ignore.
    fn user<'a>(&'a self, address: &'a Address) -> Result<Option<&'a str>, Failure> {
        let user = self.username.as_deref().map(str::trim).or(address.user.as_deref());
        Err(Failure::Usage(match (self.preset, user) {
            (preset, _) if !preset.signs_requests() && self.region.is_some() => {
                "only s3 has a region; remove --region".to_owned()
            }
            (preset, _) if self.record_earlier_states && !preset.offers_recording() => {
                format!("{preset} has no earlier states to store; remove --record-earlier-states")
            }
            (preset, None | Some(""))
                if preset.signs_requests() && self.renewable.credential_process.is_none() =>
            {
                format!("{preset} needs the access key ID; add --username ID, or use --credential-process")
            }
            (preset, _) if preset.takes_user() || user.is_none() => return Ok(user),
            (preset, _) => {
                format!("{preset} needs only a token; remove --username, or the user in the URL")
            }
        }))
    }

    /// Returns the new text of the configuration.
    fn edited(
        &self,
        old: &str,
        address: &Address,
        entry: &NewEntry<'_>,
        listener: &str,
    ) -> Result<String, Failure> {
        let ca_file = self
            .upstream_ca_file
            .as_ref()
            .map(|file| fs::metadata(file).and_then(|_| gateway_store::real_path(file)));
        let ca_file =
            ca_file.transpose().map_err(|error| Failure::Usage(format!("--upstream-ca-file: {error}")))?;
        let stanza = Stanza {
            user: self.user(address)?,
            region: self.region.as_ref().map(Name::as_str),
            secret_file: entry.file(SECRET),
            key_id_file: entry.file(KEY_ID),
            ca_file,
            repository: address.repository.as_deref(),
            has_check: true,
            context: self.renewable.context.as_deref(),
            is_script: self.renewable.credential_process.is_some(),
            ..Stanza::new(self.preset, self.name(), address.url.as_deref())
        };
        let document: DocumentMut = old.parse().unwrap_or_default();
        let table = stanza.to_toml().map_err(Failure::Usage)?;
        if self.replace {
            return self.with_credential_of(&table, document, address).ok_or_else(|| Failure::Usage(format!(
                "no upstream `{}` has this preset and URL; give the URL and --name with which it was added, or remove --replace", self.name())));
        }
        if document.get("upstreams").and_then(|all| all.get(self.name())).is_some() {
            return Err(Failure::Usage(format!(
                "the upstream `{}` exists, and serves all of its host; for another host, choose a --name, and to change the credential, add --replace",
                self.name()
            )));
        }
        let line_end = if old.is_empty() || old.ends_with('\n') { "" } else { "\n" };
        Ok(format!("{old}{line_end}{}\n{table}", if document.is_empty() { listener } else { "" }))
    }

    /// Gives the existing upstream the `auth` of a new table. Returns `None` if that is for another upstream.
    fn with_credential_of(
        &self,
        table: &str,
        mut document: DocumentMut,
        address: &Address,
    ) -> Option<String> {
        let mut new = table.parse::<DocumentMut>().ok()?["upstreams"][self.name()].clone();
        let old = document.get_mut("upstreams")?.get_mut(self.name())?;
        for key in ["preset", "url"] {
            old.get(key).filter(|it| it.as_str() == new[key].as_str())?;
        }

        let has_user = self.username.is_some() || address.user.is_some();
        for (key, is_given) in [("region", self.region.is_some()), ("username", has_user), ("service", false)]
        {
            if !is_given
                && new["auth"].get(key).is_some()
                && let Some(kept) = old.get("auth").and_then(|it| it.get(key)?.as_str())
            {
                new["auth"][key] = toml_edit::value(kept);
            }
        }
        old["auth"] = new["auth"].clone();
        Some(document.to_string())
    }

    async fn test(&self, config: &Config) -> Result<(), Failure> {
        match ringfence_gateway::test_credential(config, self.name()).await {
            Some(Verdict::Failed(cause)) => {
                return Err(self.failure(&cause));
            }
            Some(Verdict::Unconfirmed(cause)) => output::note(&format!("warning: {cause}")),
            Some(Verdict::Accepted) => output::note("The upstream accepts the secret."),
            None => {}
        }
        Ok(())
    }

    /// Adds the setting to the upstream's table, if the user wants it.
    async fn offer_recording(&self, table: &mut String) -> Result<(), Failure> {
        let question = "Record earlier states for `run undo`? That adds a read to each write, and stores encrypted copies on the nodes.";
        if self.record_earlier_states
            || (self.preset.offers_recording() && prompt::confirm(question, false).await?)
        {
            *table += "record_earlier_states = true\n";
        } else if self.preset.offers_recording() {
            output::note(
                "note: `run undo` cannot undo its writes unless you set `record_earlier_states = true`",
            );
        }
        Ok(())
    }

    async fn offer_policy(&self, address: &Address, entry: &NewEntry<'_>) -> Result<(), Failure> {
        let policy = self.preset.starter_policy_for(self.name(), address.repository.as_deref());
        PolicyFile::parse(&entry.file(POLICY), policy.clone())?;
        output::note(&format!("The starter policy has these {policy}"));
        if prompt::confirm("Use this policy?", true).await? {
            entry.write(POLICY, &policy)?;
        }
        Ok(())
    }
}

pub(super) async fn run(
    args: AddArgs,
    file: &Path,
    is_global: bool,
    connection: &ConnectionArgs,
) -> Result<ExitCode, Failure> {
    let mut signals = signals::listen()?;
    tokio::select! {
    result = add(args, file, is_global, connection) => result.map(|()| ExitCode::SUCCESS),
    // Dropping the other future restores the terminal and removes the secret.
    signal = signals.next() => Ok(signals::signal_exit_code(signal)),
    }
}

fn reject_connection_options() -> Result<(), Failure> {
    let is_given = |option: &&str| {
        std::env::args_os().any(|word| word.to_string_lossy().split('=').next() == Some(option))
    };
    if let Some(option) = ["--url", "--ca-file", "--token"].into_iter().find(is_given) {
        return Err(Failure::Usage(format!(
            "{option} is an option for the cluster; write `gateway add PRESET URL [--upstream-ca-file FILE]`, and give the secret on standard input"
        )));
    }
    Ok(())
}

/// This takes the admin's token from the cluster's directory.
async fn install_policy(entry: &NewEntry<'_>, dir: &Path) -> Result<(), Failure> {
    token_access::check(dir)?;
    super::starter_policies::install_policies(&[entry.file(SECRET)], dir).await
}

async fn add(
    mut args: AddArgs,
    file: &Path,
    is_global: bool,
    connection: &ConnectionArgs,
) -> Result<(), Failure> {
    reject_connection_options()?;
    let unusable = |error| Failure::Usage(format!("{}: {error}", file.display()));
    let mut source = args.renewable.source(args.preset, &mut args.url)?;
    let address = Address::choose(args.preset, args.url.as_deref())?;
    file.parent().filter(|_| is_global).map_or(Ok(()), fs::create_dir_all).map_err(unusable)?;
    let (store, old) = (Store::of(file).map_err(unusable)?, gateway_store::read(file).map_err(unusable)?);
    if is_global || args.replace {
        args.choose_name(&old, &address)?;
    }

    let name = args.name();
    let mut entry = store.new_entry(name)?;
    if args.replace
        && let Some((old_secret, source)) = entry.succeed(name)?.zip(source.as_mut())
    {
        args.renewable.succeed(source, &old_secret)?;
    }
    let mut text =
        args.edited(&old, &address, &entry, if is_global { UNCHOSEN_LISTENER } else { LISTENER })?;
    let kind = if args.preset.signs_requests() { "Secret access key" } else { "Token or password" };
    let secret = match source {
        Some(source) => {
            source.into_text(&entry.file(COPIES), args.offline).await.map_err(|cause| args.failure(&cause))?
        }
        None => prompt::secret(&format!("{kind} for {}", address.url.as_deref().unwrap_or(name))).await?,
    };
    entry.write(SECRET, &secret)?;
    args.user(&address)?
        .filter(|_| args.preset.signs_requests())
        .map_or(Ok(()), |id| entry.write(KEY_ID, id))?;
    let config = Config::with_new_upstream(&text, file, name)?;

    if !args.offline {
        args.test(&config).await.inspect_err(|_| address.explain_guess())?;
    }
    warn_about(&config, &store);
    let unwritable = |error| Failure::local(&format!("failed to write {}", file.display()), error);
    if args.replace {
        store.rewrite(&old, &text).map_err(unwritable)?;
        return print(&format!(
            "Replaced the credential of `{name}`. A running gateway loads it within seconds."
        ));
    }
    if !args.no_policy {
        args.offer_policy(&address, &entry).await?;
    }
    args.offer_recording(&mut text).await?;
    // The rules must be in force before the gateway serves the upstream.
    let running = connection.dir.as_deref().filter(|dir| runs_gateway(dir, &store));
    if let Some(dir) = running {
        install_policy(&entry, dir).await?;
    }
    store.rewrite(&old, &text).map_err(unwritable)?;
    print(&format!(
        "Added `{name}` to {}. Its secret is in {}.",
        file.display(),
        entry.file(SECRET).display()
    ))?;
    let start = if running.is_some() {
        tokio::time::timeout(RELOAD_TIMEOUT, until_served(connection, name)).await.ok();
        String::new()
    } else if is_global {
        connection.start_global()?;
        String::new()
    } else if gateway_store::nearest_config().as_ref() == Some(&store.config) {
        "start or restart `ringfence up`, and in another terminal ".to_owned()
    } else {
        format!("start `ringfence up --gateway {}`, and in another terminal ", file.display())
    };
    output::note(&format!("next:  {start}run `ringfence exec -- COMMAND`"));
    Ok(())
}

/// Whether `ringfence up` is running in `dir` with this configuration.
fn runs_gateway(dir: &Path, store: &Store) -> bool {
    let served = read_config(dir.join(GATEWAY_PATH_FILE)).and_then(|path| Store::of(path.as_ref()));
    served.is_ok_and(|served| served.config == store.config)
        && dir.join(crate::shared::local::URL_FILE).exists()
        && matches!(DirectoryLock::acquire(dir), Err(LockError::InUse { .. }))
}

/// An `exec` that starts before the reload would not send the new host's requests to the gateway.
async fn until_served(connection: &ConnectionArgs, name: &str) {
    while !reported_upstreams(connection).await.is_some_and(|all| all.contains_key(name)) {
        tokio::time::sleep(RELOAD_POLL).await;
    }
}

fn warn_about(config: &Config, store: &Store) {
    config.warnings().iter().for_each(|warning| output::note(&format!("warning: {warning}")));
    if !store.is_in_use() && config.presets().len() > 1 {
        output::note(&format!(
            "warning: `ringfence up` will also run the other upstreams of {}; review them",
            store.config.display()
        ));
    }
}
