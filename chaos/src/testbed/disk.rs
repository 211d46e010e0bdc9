//! Per-node file systems that can be filled, frozen or made to fail.
use anyhow::{Context, Result, ensure};
use rustix::fs::FallocateFlags;
use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::Command,
};

/// File system size, which exceeds what a node needs in any test run.
const SIZE_BYTES: u64 = 256 << 20;

/// Returns whether this process can mount file systems.
pub(crate) fn can_mount() -> bool {
    rustix::process::geteuid().is_root()
}

/// A loop-mounted ext4 image that is unmounted on drop. Requires root.
#[derive(Debug)]
pub(crate) struct Mount {
    image: PathBuf,
    directory: PathBuf,
}

fn run(command: &mut Command) -> Result<String> {
    let done = command.output().with_context(|| format!("{command:?}"))?;
    ensure!(done.status.success(), "{command:?}: {}", String::from_utf8_lossy(&done.stderr));
    Ok(String::from_utf8_lossy(&done.stdout).into_owned())
}

impl Mount {
    pub(super) fn new(directory: &Path) -> Result<Self> {
        let image = directory.with_extension("img");
        File::create(&image)?.set_len(SIZE_BYTES)?;
        run(Command::new("mkfs.ext4").args(["-qF", "-m", "0"]).arg(&image))?;
        fs::create_dir(directory)?;
        let mount = Self { image, directory: directory.to_owned() };
        mount.mount()?;
        Ok(mount)
    }

    fn mount(&self) -> Result<()> {
        let options = ["-o", "loop,errors=remount-ro"];
        run(Command::new("mount").args(options).arg(&self.image).arg(&self.directory)).map(drop)
    }

    fn ballast(&self) -> PathBuf {
        self.directory.join("ballast")
    }

    /// Fills the file system until only `bytes` are free.
    pub(crate) fn leave_free(&self, bytes: u64) -> Result<()> {
        let seen = rustix::fs::statvfs(&self.directory)?;
        let free = seen.f_bavail * seen.f_frsize;
        let ballast = File::create(self.ballast())?;
        Ok(rustix::fs::fallocate(ballast, FallocateFlags::empty(), 0, free.saturating_sub(bytes).max(1))?)
    }

    /// Freezes or thaws the file system. Writes block while it is frozen.
    pub(crate) fn freeze(&self, frozen: bool) -> Result<()> {
        run(Command::new("fsfreeze").arg(if frozen { "-f" } else { "-u" }).arg(&self.directory)).map(drop)
    }

    /// Blocks every write, and every call that takes a path, until the result is dropped. Those calls then fail.
    ///
    /// A frozen file system still lists its directories, so a FUSE mount without a server covers it.
    pub(crate) fn hang(&self) -> Result<Hang> {
        let device = File::options().read(true).write(true).open("/dev/fuse")?;
        self.freeze(true)?;
        let options = ["-ic", "-t", "fuse", "-o", "fd=0,rootmode=40000,user_id=0,group_id=0", "hung"];
        run(Command::new("mount").args(options).arg(&self.directory).stdin(device.try_clone()?))?;
        Ok(Hang { device: Some(device), directory: self.directory.clone() })
    }

    /// Triggers a file system error, after which every write and sync fails.
    pub(crate) fn fail(&self) -> Result<()> {
        let device = run(Command::new("findmnt").args(["-no", "SOURCE"]).arg(&self.directory))?;
        let name = device.trim().trim_start_matches("/dev/");
        Ok(fs::write(format!("/sys/fs/ext4/{name}/trigger_fs_error"), "planted")?)
    }

    /// Repairs and remounts the file system after an error. It must not be in use.
    pub(crate) fn repair(&self) -> Result<()> {
        run(Command::new("umount").arg(&self.directory))?;
        // Ignore the exit code, which is nonzero after a repair.
        Command::new("e2fsck").arg("-fy").arg(&self.image).output().context("e2fsck")?;
        self.mount()
    }

    pub(super) fn heal(&self) -> Result<()> {
        // Thawing fails if the file system is not frozen.
        drop(self.freeze(false));
        match fs::remove_file(self.ballast()) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error.into()),
            Ok(()) | Err(_) => Ok(()),
        }
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        drop(self.freeze(false));
        // Unmount lazily, because an exiting process may still use the file system.
        drop(Command::new("umount").arg("-l").arg(&self.directory).output());
    }
}

/// See [`Mount::hang`].
pub(crate) struct Hang {
    device: Option<File>,
    directory: PathBuf,
}

impl Drop for Hang {
    fn drop(&mut self) {
        self.device.take();
        drop(Command::new("umount").arg("-ilc").arg(&self.directory).output());
        drop(Command::new("fsfreeze").arg("-u").arg(&self.directory).output());
    }
}
