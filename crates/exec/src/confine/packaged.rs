//! The files in `/etc` that are still as their Debian packages installed them, and therefore hold no secret.
use super::layout::{Layout, Mount, entries};
use md5::{Digest, Md5};
use ringfence_syntax::headers::is_listed;
use std::{fs, io, path::Path};

const DATABASE: &str = "/var/lib/dpkg/status";
/// The settings of booting, signing in and services, whose copies would only delay each start.
const UNUSED: &str = "NetworkManager X11 apparmor* apt brltty console-setup cron* dbus-1 dhcp grub.d init.d kernel logcheck logrotate* \
    modprobe.d network pam* ppp sane.d security selinux skel sudo* sysctl* systemd udev update-motd.d";
const MAX_FILE_BYTES: u64 = 1 << 20;

/// Returns the path below `/etc` and the content of an unchanged file, from the rest of its line in the database.
fn unchanged_file(line: &str) -> Option<(&str, Vec<u8>)> {
    let (name, digest) = line.rsplit_once(' ')?;
    let file = Path::new("/etc").join(name);
    file.metadata().ok().filter(|it| it.is_file() && it.len() <= MAX_FILE_BYTES)?;

    let content = fs::read(file).ok()?;
    (hex::encode(Md5::digest(&content)) == digest).then_some((name, content))
}

impl Layout {
    /// Mounts copies, which a later edit does not reach. `copies` is a new directory for them.
    pub(super) fn add_packaged_settings(&mut self, copies: &Path) -> io::Result<()> {
        let database = fs::read_to_string(DATABASE).unwrap_or_default();
        let lines = database.split("\n /etc/").skip(1).filter_map(|rest| rest.lines().next());
        let is_needed = |line: &&str| {
            !is_listed(UNUSED, line.split(['/', ' ']).next().unwrap_or_default())
                && !self.is_visible(&Path::new("/etc").join(line))
        };

        for (name, content) in lines.filter(is_needed).filter_map(unchanged_file) {
            let copy = copies.join(name);
            copy.parent().map_or(Ok(()), fs::create_dir_all)?;
            fs::write(copy, content)?;
        }
        self.mount_copies(copies, Path::new("/etc"));
        Ok(())
    }

    /// A read-only directory could not get the mount points of other paths below it.
    fn mount_copies(&mut self, copies: &Path, directory: &Path) {
        for entry in entries(copies) {
            let path = directory.join(entry.file_name());
            match self
                .mounts
                .range(path.clone()..)
                .next()
                .map(|(other, _)| other)
                .filter(|other| other.starts_with(&path))
            {
                None => drop(self.mounts.insert(path, Mount::From(entry.path()))),
                Some(other) if *other != path => self.mount_copies(&entry.path(), &path),
                Some(_) => {}
            }
        }
    }
}
