//! Copying of an existing node's settings to a new node, which must act in the same way whenever it leads.
use super::{Manifest, files};
use crate::config::Config;
use ringfence_cli::shared::{failure::Failure, new_directory::write, output};
use std::{
    fs,
    path::{Component, Path, PathBuf},
};
use toml_edit::{DocumentMut, Item, Value, visit_mut::VisitMut};

const CONFIG_FILE: &str = "node.toml";
/// The keys that make a node itself, by section.
const IDENTITY: [(&str, &[&str]); 5] = [
    ("node", &["id", "data_dir"]),
    ("api", &["listen", "advertise"]),
    ("peer", &["listen", "advertise"]),
    ("cluster", &["initial", "auto_bootstrap"]),
    ("tls", &["api_cert_file", "api_key_file", "peer_cert_file", "peer_key_file"]),
];

/// The keys whose files come from the CA directory, which has the current ones after a rotation.
const FROM_CA: [(&str, &str); 4] =
    [("auth", "operator_token_file"), ("signing", "key_files"), ("audit", "key_file"), ("tls", "ca_file")];

/// Collects the files that a configuration names, and numbers its tables so that they follow those of another.
#[derive(Default)]
struct Walk {
    files: Vec<PathBuf>,
    tables: isize,
}

impl VisitMut for Walk {
    fn visit_table_mut(&mut self, table: &mut toml_edit::Table) {
        self.tables += 1;
        table.set_position(Some(self.tables));
        toml_edit::visit_mut::visit_table_mut(self, table);
    }

    fn visit_table_like_kv_mut(&mut self, key: toml_edit::KeyMut<'_>, item: &mut Item) {
        let listed: Vec<_> =
            item.as_array().into_iter().flatten().filter_map(Value::as_str).chain(item.as_str()).collect();
        if key.ends_with("_files") {
            self.files.extend(listed.iter().flat_map(|list| list.split(',')).map(|name| name.trim().into()));
        } else if key.ends_with("_file") {
            self.files.extend(listed.iter().map(PathBuf::from));
        }
        self.visit_item_mut(item);
    }
}

pub(super) fn config_files(dir: &Path, manifest: &Manifest) -> impl Iterator<Item = PathBuf> {
    manifest.nodes.iter().map(move |node| dir.join(files::node_directory(node.id)).join(CONFIG_FILE))
}

/// Returns the configuration in the deployment directory that was edited last.
pub(super) fn latest(dir: &Path, manifest: &Manifest) -> Option<PathBuf> {
    let dated = |file: PathBuf| Some((file.metadata().ok()?.modified().ok()?, file));
    config_files(dir, manifest).filter_map(dated).max().map(|(_, file)| file)
}

/// Prints a note if the copied settings are invalid, or if a node of `manifest` has others.
///
/// Neither is an error, because a host's environment can supply further settings.
pub(super) fn review(source: &Path, dir: &Path, manifest: &Manifest) {
    let copied = match Config::load_file(source) {
        Ok(config) => config.shared_hashes(),
        Err(error) => {
            return output::note(&format!(
                "note: {} is not valid by itself, so check the new node's copy: {error}",
                source.display()
            ));
        }
    };
    for file in config_files(dir, manifest) {
        let Ok(other) = Config::load_file(&file) else { continue };
        let mut sections = other.shared_hashes();
        sections.retain(|section, hash| copied.get(section) != Some(hash));
        if !sections.is_empty() {
            output::note(&format!(
                "note: {} differs from the copied settings in {}; if it is the current one, copy those sections to the \
                 new node.toml, and pass it to --from next time",
                file.display(),
                sections.into_keys().collect::<Vec<_>>().join(", ")
            ));
        }
    }
}

fn read(file: &Path) -> Result<DocumentMut, Failure> {
    let context = format!("failed to read {} (choose another with --from)", file.display());
    let text = ringfence_input::file::read_config(file).map_err(|error| Failure::local(&context, error))?;
    text.parse().map_err(|error: toml_edit::TomlError| {
        Failure::local(&context, ringfence_input::look_alike::explain(&text, error.message()))
    })
}

fn copy_file(name: &Path, source: &Path, to: &Path) -> Result<(), Failure> {
    if name.starts_with("~")
        || !name.components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir))
    {
        output::note(&format!(
            "note: the settings name {}, which was not copied; provide it on the new host",
            name.display()
        ));
        return Ok(());
    }
    let (file, copy) = (source.with_file_name("").join(name), to.join(name));
    let context = format!("failed to copy {}, which {} names", file.display(), source.display());
    let content = fs::create_dir_all(copy.with_file_name("")).and_then(|()| fs::read(&file));
    write(&copy, content.map_err(|error| Failure::local(&context, error))?)
}

/// Gives the new node in `to` everything from `source` but that node's identity.
pub(super) fn copy(source: &Path, to: &Path) -> Result<(), Failure> {
    let (mut shared, mut config) = (read(source)?, read(&to.join(CONFIG_FILE))?);
    let cluster = |config: &DocumentMut| Some(config.get("cluster")?.get("name")?.as_str()?.to_owned());
    if cluster(&shared).unwrap_or_else(|| "ringfence".to_owned()) != cluster(&config).unwrap_or_default() {
        return Err(Failure::Usage(format!(
            "{} has another cluster.name; give --from a node.toml of this cluster",
            source.display()
        )));
    }
    for (section, keys) in IDENTITY {
        let Some(table) = shared.get_mut(section).and_then(Item::as_table_like_mut) else { continue };
        for key in keys {
            let own = table.remove(key);
            if section == "tls" && own.as_ref().and_then(Item::as_str) != config[section][key].as_str() {
                output::note(&format!(
                    "note: the other node has its own tls.{key}; the new one uses the certificate issued here"
                ));
            }
        }
    }
    for (section, key) in FROM_CA {
        // During a rotation, the new node must accept the signatures of both keys.
        if shared.get(section).and_then(|table| table.get(key)?.as_array()).is_some_and(|keys| keys.len() > 1)
        {
            continue;
        }
        shared.get_mut(section).and_then(Item::as_table_like_mut).and_then(|table| table.remove(key));
    }
    let mut walk = Walk::default();
    walk.visit_document_mut(&mut config);
    walk.files.clear();
    walk.visit_document_mut(&mut shared);
    // Another key can name a file that the new node already has, such as `ca.pem`.
    let is_new = |name: &&PathBuf| name.is_absolute() || name.starts_with("..") || !to.join(name).exists();
    walk.files.iter().filter(is_new).try_for_each(|name| copy_file(name, source, to))?;
    for (name, item) in shared.iter() {
        match (config.get_mut(name).and_then(Item::as_table_mut), item.as_table_like()) {
            (Some(own), Some(other)) => other.iter().for_each(|(key, value)| own[key] = value.clone()),
            _ => config[name] = item.clone(),
        }
    }
    write(&to.join(CONFIG_FILE), config.to_string())
}
