//! The active configuration, reloaded when one of its files changes. An invalid change keeps the previous one.
use crate::{
    config::{Config, ConfigError, Tls, read_secret},
    mask::Secrets,
    spool::Spool,
    upstream::Backend,
};
use ringfence_connect::CertificateFacts;
use ringfence_input::file::{read_config, read_pem};
use rustls::{
    ServerConfig,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

const POLL: Duration = Duration::from_secs(1);

pub(super) struct Active {
    pub(super) config: Config,
    pub(super) backends: BTreeMap<String, Backend>,
    /// The secrets of each upstream. They outlive a reload, so that a rotated one stays masked.
    pub(super) secrets: BTreeMap<String, Arc<Secrets>>,
    pub(super) tls: Option<TlsAcceptor>,
    pub(super) certificate: Option<CertificateFacts>,
    pub(super) spool: Spool,
    files: Vec<(PathBuf, Option<String>)>,
}

fn acceptor(tls: &Tls) -> Result<(TlsAcceptor, Option<CertificateFacts>), ConfigError> {
    let invalid = |error: &dyn std::error::Error| ConfigError::invalid(error.to_string());
    let read_pem =
        |file: &Path| read_pem(file).map_err(|error| ConfigError::from(error).within(file.display()));
    ringfence_connect::check_identity(&read_pem(&tls.cert_file)?, &read_pem(&tls.key_file)?)
        .map_err(|error| ConfigError::invalid(error.to_string()))?;
    let chain = CertificateDer::pem_slice_iter(&read_pem(&tls.cert_file)?).collect::<Result<Vec<_>, _>>();
    let chain = chain.map_err(|error| invalid(&error))?;
    let leaf = chain.first().and_then(|leaf| CertificateFacts::of(leaf));
    let key = PrivateKeyDer::from_pem_slice(&read_pem(&tls.key_file)?).map_err(|error| invalid(&error))?;
    let config = ServerConfig::builder_with_provider(ringfence_connect::crypto_provider())
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key));
    Ok((Arc::new(config.map_err(|error| invalid(&error))?).into(), leaf))
}

/// Reads and validates a configuration and the files that it names. Connects to nothing.
///
/// # Errors
/// The first problem that was found.
pub fn check(file: &Path) -> Result<Config, ConfigError> {
    Active::load(file, None).map(|active| active.config)
}

impl Active {
    pub(super) fn load(file: &Path, previous: Option<&Self>) -> Result<Self, ConfigError> {
        // Contents are recorded before they are used, so that a change in between causes another reload.
        let mut files = vec![(file.to_owned(), read_config(file).ok())];
        let mut config = Config::read(file)?;
        files.extend(config.files().map(|file| (file.clone(), read_config(file).ok())));
        let mut secrets = BTreeMap::new();
        for (name, upstream) in &config.upstreams {
            let own: Arc<Secrets> =
                previous.and_then(|active| active.secrets.get(name)).cloned().unwrap_or_default();
            for file in upstream.secret_files() {
                own.add(&read_secret(&file)?);
            }
            secrets.insert(name.clone(), own);
        }
        let tls = config.tls.as_ref().map(acceptor).transpose();
        let tls = tls.map_err(|error| {
            error.within("failed to load `tls.cert_file` and `tls.key_file`").within(file.display())
        })?;
        let mut backends = BTreeMap::new();
        for (name, upstream) in &config.upstreams {
            let previous = previous.and_then(|active| active.backends.get(name));
            let backend = Backend::new(name, upstream, config.limits, &secrets[name], previous)
                .map_err(|error| error.within(format_args!("upstreams.{name}")).within(file.display()))?;
            backends.insert(name.clone(), backend);
        }
        let spool =
            Spool::new(config.spool_dir.as_deref(), config.limits.spool_bytes, previous.map(|it| &it.spool));
        if let Some(directory) = &config.spool_dir {
            spool.create_file().map_err(|error| {
                let context = format!("failed to create a file in `spool_dir` ({})", directory.display());
                ConfigError::from(error).within(context).within(file.display())
            })?;
        }
        let (tls, certificate) = tls.unzip();
        Ok(Self { config, backends, secrets, tls, certificate: certificate.flatten(), spool, files })
    }

    /// Returns each address to listen on, with the name of its upstream unless it is the main one.
    pub(super) fn listeners(&self) -> Vec<(Option<&str>, &str)> {
        let upstreams = self.config.upstreams.iter();
        let own =
            upstreams.filter_map(|(name, upstream)| Some((Some(name.as_str()), upstream.listen.as_deref()?)));
        std::iter::once((None, self.config.listen.as_str())).chain(own).collect()
    }

    pub(super) fn certificate_problem(&self) -> Option<String> {
        Some(format!("`tls.cert_file`: {}", self.certificate.as_ref()?.date_problem()?))
    }

    pub(super) fn log_warnings(&self) {
        self.certificate_problem().inspect(|problem| tracing::error!("{problem}"));
        self.config.warnings().iter().for_each(|warning| tracing::warn!("{warning}"));
    }
}

pub(super) async fn follow(
    file: &Path,
    active: &watch::Sender<Arc<Active>>,
    is_failing: &watch::Sender<bool>,
) -> ! {
    let mut last_error = None;
    loop {
        is_failing.send_replace(last_error.is_some());
        metrics::gauge!("ringfence_gateway_config_valid").set(u8::from(last_error.is_none()));
        tokio::time::sleep(POLL).await;
        let current = Arc::clone(&active.borrow());
        if current.files.iter().all(|(file, content)| read_config(file).ok() == *content) {
            last_error = None;
            continue;
        }
        let loaded = Active::load(file, Some(&current)).and_then(|new| {
            if let (Some(problem), None) = (new.certificate_problem(), current.certificate_problem()) {
                Err(ConfigError::invalid(problem))
            } else if (new.listeners(), new.tls.is_some()) == (current.listeners(), current.tls.is_some()) {
                Ok(new)
            } else {
                Err(ConfigError::invalid("changing `listen`, or turning TLS on or off, requires a restart"))
            }
        });
        match loaded.map_err(|error| error.to_string()) {
            Ok(new) => {
                new.log_warnings();
                super::telemetry::publish(&new);
                active.send_replace(Arc::new(new));
                last_error = None;
                tracing::info!("reloaded the configuration");
            }
            Err(error) if last_error.as_ref() == Some(&error) => {}
            Err(error) => {
                tracing::error!(error, "keeping the previous configuration");
                last_error = Some(error);
            }
        }
    }
}
