//! The active configuration, reloaded when one of its files changes. An invalid change keeps the previous one.
use crate::{
    config::{Auth, Config, Tls},
    mask::Secrets,
    upstream::{Backend, auth::read_secret},
};
use ringfence_input::file::{read_config, read_pem};
use rustls::{
    ServerConfig,
    crypto::ring,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};
use std::{
    collections::BTreeMap,
    convert::Infallible,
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
    files: Vec<(PathBuf, Option<String>)>,
}

pub(crate) fn acceptor(tls: &Tls) -> Result<TlsAcceptor, String> {
    let build = || -> Result<_, axum::BoxError> {
        let chain = CertificateDer::pem_slice_iter(&read_pem(&tls.cert_file)?).collect::<Result<_, _>>()?;
        let key = PrivateKeyDer::from_pem_slice(&read_pem(&tls.key_file)?)?;
        Ok(Arc::new(
            ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
                .with_safe_default_protocol_versions()?
                .with_no_client_auth()
                .with_single_cert(chain, key)?,
        )
        .into())
    };
    build().map_err(|error| format!("failed to load `tls.cert_file` and `tls.key_file`: {error}"))
}

impl Active {
    pub(super) fn load(file: &Path, previous: Option<&Self>) -> Result<Self, String> {
        // Contents are recorded before they are used, so that a change in between causes another reload.
        let mut files = vec![(file.to_owned(), read_config(file).ok())];
        let mut config = Config::load(file)?;
        files.extend(config.files().map(|file| (file.clone(), read_config(file).ok())));
        let mut secrets = BTreeMap::new();
        for (name, upstream) in &config.upstreams {
            let own: Arc<Secrets> =
                previous.and_then(|active| active.secrets.get(name)).cloned().unwrap_or_default();
            for file in upstream.auth.iter().flat_map(Auth::secret_files) {
                own.add(&read_secret(&file)?);
            }
            secrets.insert(name.clone(), own);
        }
        config.warnings().iter().for_each(|warning| tracing::warn!("{warning}"));
        let backends = config
            .upstreams
            .iter()
            .map(|(name, upstream)| Ok((name.clone(), Backend::new(upstream)?)))
            .collect::<Result<_, String>>()?;
        Ok(Self { tls: config.tls.as_ref().map(acceptor).transpose()?, config, backends, secrets, files })
    }
}

pub(super) async fn follow(file: &Path, active: &watch::Sender<Arc<Active>>) -> Infallible {
    let mut last_error = None;
    loop {
        metrics::gauge!("ringfence_gateway_config_valid").set(u8::from(last_error.is_none()));
        tokio::time::sleep(POLL).await;
        let current = Arc::clone(&active.borrow());
        if current.files.iter().all(|(file, content)| read_config(file).ok() == *content) {
            last_error = None;
            continue;
        }
        let loaded = Active::load(file, Some(&current)).and_then(|new| {
            if (&new.config.listen, new.tls.is_some()) == (&current.config.listen, current.tls.is_some()) {
                Ok(new)
            } else {
                Err("changing `listen`, or turning TLS on or off, requires a restart".to_owned())
            }
        });
        match loaded {
            Ok(new) => {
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
