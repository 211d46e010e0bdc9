//! File systems that a test can fill, freeze and break. Mounting needs root.
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// A file system that is mounted until this is dropped.
pub(crate) struct Mount(PathBuf);

fn run(command: &mut Command) -> String {
    let done = command.output().unwrap();
    assert!(done.status.success(), "{command:?} (as root?): {}", String::from_utf8_lossy(&done.stderr));
    String::from_utf8(done.stdout).unwrap()
}

impl Mount {
    /// Mounts a size-limited tmpfs.
    pub(crate) fn memory(directory: &Path, size: &str) -> Self {
        run(Command::new("mount").args(["-t", "tmpfs", "-o", size, "tmpfs"]).arg(directory));
        Self(directory.to_owned())
    }

    /// Mounts a file system image that becomes read-only on error.
    pub(crate) fn image(directory: &Path) -> Self {
        let image = directory.with_extension("img");
        fs::File::create(&image).unwrap().set_len(96 << 20).unwrap();
        run(Command::new("mkfs.ext4").arg("-qF").arg(&image));
        run(Command::new("mount").args(["-o", "loop,errors=remount-ro"]).arg(image).arg(directory));
        Self(directory.to_owned())
    }

    pub(crate) fn resize(directory: &Path, size: &str) {
        run(Command::new("mount").args(["-o", &format!("remount,{size}")]).arg(directory));
    }

    /// Blocks all writes to a file system from [`Self::image`].
    pub(crate) fn freeze(directory: &Path) -> Frozen {
        run(Command::new("fsfreeze").arg("-f").arg(directory));
        Frozen(directory.to_owned())
    }

    /// Triggers an error on a file system from [`Self::image`].
    pub(crate) fn fail(directory: &Path) {
        let device = run(Command::new("findmnt").args(["-no", "SOURCE"]).arg(directory));
        let name = device.trim().trim_start_matches("/dev/");
        fs::write(format!("/sys/fs/ext4/{name}/trigger_fs_error"), "injected").unwrap();
    }
}

/// Blocks writes to the file system until dropped.
pub(crate) struct Frozen(PathBuf);

impl Drop for Frozen {
    fn drop(&mut self) {
        Command::new("fsfreeze").arg("-u").arg(&self.0).output().ok();
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        // Unmount lazily, because an exiting process may still be using the file system.
        Command::new("umount").arg("-l").arg(&self.0).output().ok();
    }
}
