//! `ringfence cluster certs`: a CA, and a certificate for each node.
use crate::{
    cli::{failure::Failure, output},
    clock,
    config::{ConfigError, PeerTlsFiles},
    tls::{PeerName, PeerSource, Source},
};
use clap::Args;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose,
};
use rustls::pki_types::{PrivatePkcs8KeyDer, pem::PemObject};
use std::{
    fs::{self, OpenOptions},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
    process::ExitCode,
    str::FromStr,
};
use time::{Duration, OffsetDateTime};
use x509_cert::der::pem::{LineEnding, encode_string};

const CA_FILE: &str = "ca.pem";
const CA_KEY_FILE: &str = "ca-key.pem";
const CA_DAYS: i64 = 3650;
const DEFAULT_DAYS: u16 = 365;
/// Clocks differ.
const BACKDATED: Duration = Duration::hours(1);
const CERTIFICATE: u32 = 0o644;
const PRIVATE: u32 = 0o600;

/// Make a CA, and for each node a certificate for its API and its peers.
///
/// A folder that has a CA keeps it: that is how a node is added, or a certificate renewed (move the old pair away first).
/// Nothing is ever overwritten.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ringfence cluster certs --dir certs --name prod --node 1=a.example,10.0.0.1 --node 2=b.example --node 3=c.example
  ringfence cluster certs --dir certs --name prod --node 4=d.example     one more node, signed by the same CA")]
pub(crate) struct CertsArgs {
    /// Where to write them.
    #[arg(long)]
    dir: PathBuf,
    /// `cluster.name` of the nodes' configurations.
    #[arg(long)]
    name: String,
    /// A node's number and the names and addresses by which clients reach it.
    #[arg(long = "node", value_name = "ID=HOST[,HOST…]", required = true)]
    nodes: Vec<NodeHosts>,
    /// For how many days the nodes' certificates are good; the CA is for ten years.
    #[arg(long, default_value_t = DEFAULT_DAYS, value_parser = clap::value_parser!(u16).range(1..=3650))]
    days: u16,
}

/// A node, and where clients reach it.
#[derive(Debug, Clone)]
pub(crate) struct NodeHosts {
    id: u64,
    hosts: Vec<String>,
}

impl FromStr for NodeHosts {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (id, hosts) = text.split_once('=').ok_or("expected ID=HOST[,HOST…]")?;
        let id = id.parse().ok().filter(|id| *id > 0).ok_or("nodes are numbered from 1")?;
        if hosts.contains('=') {
            return Err("repeat --node for each node");
        }
        let hosts: Vec<_> =
            hosts.split(',').map(|host| host.trim().trim_matches(['[', ']']).to_owned()).collect();
        if hosts
            .iter()
            .any(|host| host.is_empty() || host.contains(':') && host.parse::<std::net::IpAddr>().is_err())
        {
            return Err("a host is a name or an address, without a port");
        }
        Ok(Self { id, hosts })
    }
}

/// Why there are no certificates.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CertsError {
    /// It would overwrite something.
    #[error("{} is there already, and is left alone: move it away to make a new one", .0.display())]
    Exists(PathBuf),
    /// A CA without its key signs nothing.
    #[error("{} is there and {} is not: bring both, or use an empty folder", there.display(), missing.display())]
    HalfCa {
        /// The half that is there.
        there: PathBuf,
        /// The other half.
        missing: PathBuf,
    },
    /// A node was named twice.
    #[error("--node names node {0} twice")]
    Twice(u64),
    /// The names can't be put into a certificate.
    #[error("--name {name}: {reason}")]
    Name {
        /// The cluster's name.
        name: String,
        /// What is wrong with it.
        reason: String,
    },
    /// A file can't be read or written.
    #[error("{}: {source}", file.display())]
    File {
        /// The file.
        file: PathBuf,
        /// Why not.
        source: io::Error,
    },
    /// A certificate can't be made.
    #[error("a certificate can't be made: {0}")]
    Certificate(#[from] rcgen::Error),
    /// A node would refuse what was made: the CA of the folder is another cluster's, or its key another CA's.
    #[error("the CA in this folder does not fit, and nothing was kept: {0}")]
    Unfit(#[source] ConfigError),
}

/// Makes what is missing, and says what to put where.
///
/// # Errors
/// Where it would overwrite something, or the folder can't be used.
pub(super) fn run(args: &CertsArgs) -> Result<ExitCode, Failure> {
    let written = make(&args.dir, &args.name, &args.nodes, args.days)
        .map_err(|error| Failure::Local(error.to_string()))?;
    let said = explain(args, &written);
    output::line(&said).map_err(|error| Failure::local("the output is closed", error))?;
    Ok(ExitCode::SUCCESS)
}

fn explain(args: &CertsArgs, written: &[PathBuf]) -> String {
    let mut text = String::new();
    for file in written {
        text.push_str(&format!("wrote {}\n", file.display()));
    }
    let (dir, name) = (args.dir.display(), &args.name);
    for NodeHosts { id, .. } in &args.nodes {
        text.push_str(&format!(
            "\nnode {id}: copy {CA_FILE}, {} and {} beside its configuration, and have in that\n\
             [cluster]\nname = \"{name}\"\n\n[tls]\n\
             api_cert_file = \"{}\"\napi_key_file = \"{}\"\n\
             peer_cert_file = \"{}\"\npeer_key_file = \"{}\"\nca_file = \"{CA_FILE}\"\n",
            cert_file(*id),
            key_file(*id),
            cert_file(*id),
            key_file(*id),
            cert_file(*id),
            key_file(*id)
        ));
    }
    text.push_str(&format!(
        "\nclients: RINGFENCE_CA_FILE={dir}/{CA_FILE}, and https:// in RINGFENCE_URL\n\
         keep {dir}/{CA_KEY_FILE} away from nodes and clients: whoever has it can be any node"
    ));
    text
}

fn cert_file(node: u64) -> String {
    format!("node-{node}.pem")
}

fn key_file(node: u64) -> String {
    format!("node-{node}-key.pem")
}

/// Makes a CA where the folder has none, and the nodes' certificates; gives back what was written.
///
/// # Errors
/// [`CertsError`]; then nothing is left behind but perhaps a CA.
pub(crate) fn make(
    dir: &Path,
    cluster: &str,
    nodes: &[NodeHosts],
    days: u16,
) -> Result<Vec<PathBuf>, CertsError> {
    let names = nodes.iter().map(|node| PeerName::new(cluster, node.id));
    let names = names
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| CertsError::Name { name: cluster.to_owned(), reason: error.to_string() })?;
    for (at, node) in nodes.iter().enumerate() {
        if nodes[..at].iter().any(|other| other.id == node.id) {
            return Err(CertsError::Twice(node.id));
        }
        for file in [dir.join(cert_file(node.id)), dir.join(key_file(node.id))] {
            if file.exists() {
                return Err(CertsError::Exists(file));
            }
        }
    }
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(file_error(dir))?;
    let mut written = Vec::new();
    let ca = open_ca(dir, cluster, &mut written)?;
    for (node, name) in nodes.iter().zip(names) {
        written.extend(write_node(dir, &ca, node, name, days)?);
    }
    Ok(written)
}

fn file_error(file: &Path) -> impl FnOnce(io::Error) -> CertsError + '_ {
    |source| CertsError::File { file: file.to_owned(), source }
}

/// The CA of the folder. Only its name and its key are needed to sign; the name follows from the cluster's.
fn open_ca(
    dir: &Path,
    cluster: &str,
    written: &mut Vec<PathBuf>,
) -> Result<Issuer<'static, KeyPair>, CertsError> {
    let (cert, key_file) = (dir.join(CA_FILE), dir.join(CA_KEY_FILE));
    let params = ca_params(cluster);
    let key = match (cert.exists(), key_file.exists()) {
        (true, true) => read_key(&key_file)?,
        (false, false) => {
            let key = KeyPair::generate()?;
            write_pair(&cert, params.self_signed(&key)?.der(), &key_file, &key)?;
            written.extend([cert, key_file]);
            key
        }
        (true, false) => return Err(CertsError::HalfCa { there: cert, missing: key_file }),
        (false, true) => return Err(CertsError::HalfCa { there: key_file, missing: cert }),
    };
    Ok(Issuer::new(params, key))
}

fn read_key(file: &Path) -> Result<KeyPair, CertsError> {
    let der = ringfence_input::file::read_pem(file)
        .and_then(|pem| PrivatePkcs8KeyDer::from_pem_slice(&pem).map_err(io::Error::other))
        .map_err(|source| CertsError::File { file: file.to_owned(), source })?;
    Ok(KeyPair::try_from(&der)?)
}

fn ca_params(cluster: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = named(format!("ringfence CA of {cluster}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    last(&mut params, CA_DAYS);
    params
}

fn named(name: String) -> DistinguishedName {
    let mut distinguished = DistinguishedName::new();
    distinguished.push(DnType::CommonName, name);
    distinguished
}

fn last(params: &mut CertificateParams, days: i64) {
    let now = Duration::milliseconds(i64::try_from(clock::wall().unix_ms()).unwrap_or(i64::MAX));
    let now = OffsetDateTime::UNIX_EPOCH.saturating_add(now);
    params.not_before = now.saturating_sub(BACKDATED);
    params.not_after = now.saturating_add(Duration::days(days));
}

/// Makes, writes and checks what one node needs.
fn write_node(
    dir: &Path,
    ca: &Issuer<'_, KeyPair>,
    node: &NodeHosts,
    name: PeerName,
    days: u16,
) -> Result<[PathBuf; 2], CertsError> {
    let hosts = node.hosts.iter().cloned().chain([name.to_string()]).collect::<Vec<_>>();
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = named(name.to_string());
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.use_authority_key_identifier_extension = true;
    last(&mut params, days.into());
    let key = KeyPair::generate()?;
    let (cert, key_file) = (dir.join(cert_file(node.id)), dir.join(key_file(node.id)));
    write_pair(&cert, params.signed_by(&key, ca)?.der(), &key_file, &key)?;
    let files = PeerTlsFiles { cert: cert.clone(), key: key_file.clone(), ca: dir.join(CA_FILE) };
    if let Err(error) = PeerSource::new(files, name).make() {
        for file in [&cert, &key_file] {
            fs::remove_file(file).map_err(file_error(file))?;
        }
        return Err(CertsError::Unfit(error));
    }
    Ok([cert, key_file])
}

fn write_pair(cert: &Path, der: &[u8], key_file: &Path, key: &KeyPair) -> Result<(), CertsError> {
    write_new(key_file, PRIVATE, "PRIVATE KEY", &key.serialize_der())?;
    write_new(cert, CERTIFICATE, "CERTIFICATE", der)
}

/// Writes a file that isn't there yet.
fn write_new(file: &Path, mode: u32, label: &str, der: &[u8]) -> Result<(), CertsError> {
    let pem =
        encode_string(label, LineEnding::LF, der).map_err(io::Error::other).map_err(file_error(file))?;
    let opened = OpenOptions::new().write(true).create_new(true).mode(mode).open(file);
    let written = opened.and_then(|mut new| {
        new.write_all(pem.as_bytes())?;
        new.sync_all()
    });
    written.map_err(file_error(file))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn nodes(texts: &[&str]) -> Vec<NodeHosts> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    #[test]
    fn keys_are_private_and_nothing_is_written_twice() {
        let folder = tempfile::tempdir().unwrap();
        let dir = folder.path().join("certs");
        let two = nodes(&["1=a.example,10.0.0.1,::1", "2=b.example"]);
        let written = make(&dir, "prod", &two, 1).unwrap();
        assert_eq!(written.len(), 6);
        for file in &written {
            let is_key = file.to_string_lossy().contains("-key");
            let mode = fs::metadata(file).unwrap().permissions().mode() & 0o777;
            assert_eq!(mode == PRIVATE, is_key, "{} {mode:o}", file.display());
        }
        let before = fs::read(dir.join(cert_file(2))).unwrap();
        assert!(matches!(make(&dir, "prod", &nodes(&["3=c", "2=b.example"]), 1), Err(CertsError::Exists(_))));
        assert_eq!(fs::read(dir.join(cert_file(2))).unwrap(), before);
        assert!(!dir.join(cert_file(3)).exists(), "all or nothing");
    }

    #[test]
    fn a_folder_keeps_its_ca_and_another_clusters_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        make(folder.path(), "prod", &nodes(&["1=a"]), 1).unwrap();
        let added = make(folder.path(), "prod", &nodes(&["2=b"]), 1).unwrap();
        assert_eq!(added.len(), 2, "{added:?}");
        assert!(matches!(make(folder.path(), "test", &nodes(&["3=c"]), 1), Err(CertsError::Unfit(_))));
        assert!(!folder.path().join(cert_file(3)).exists() && !folder.path().join(key_file(3)).exists());
        fs::remove_file(folder.path().join(CA_KEY_FILE)).unwrap();
        assert!(matches!(make(folder.path(), "prod", &nodes(&["3=c"]), 1), Err(CertsError::HalfCa { .. })));
    }

    #[test]
    fn what_is_no_node_or_no_host_is_refused() {
        for bad in ["1", "0=a", "x=a", "1=", "1=a,,b", "1=a:7101"] {
            assert!(bad.parse::<NodeHosts>().is_err(), "{bad}");
        }
        let twice = make(Path::new("/nonexistent"), "prod", &nodes(&["1=a", "1=b"]), 1);
        assert!(matches!(twice, Err(CertsError::Twice(1))));
        assert!(matches!(
            make(Path::new("/nonexistent"), "Prod", &nodes(&["1=a"]), 1),
            Err(CertsError::Name { .. })
        ));
    }
}
