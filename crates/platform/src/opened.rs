//! The files that any process opens in some directories. Only Linux reports them.
use std::{collections::BTreeMap, io, path::PathBuf};

/// The number of times that each file was opened.
pub type Counts = BTreeMap<PathBuf, usize>;

/// Runs a future, and returns its output with the files that were opened meanwhile.
///
/// Each of `paths` is a file, or a directory whose own files count. The counts are an error if they would be incomplete.
pub async fn during<T>(paths: &[PathBuf], work: impl Future<Output = T>) -> (T, io::Result<Counts>) {
    #[cfg(target_os = "linux")]
    {
        let watch = linux::Watch::start(paths);
        (work.await, watch.and_then(linux::Watch::finish))
    }
    #[cfg(not(target_os = "linux"))]
    {
        let _ = paths;
        (work.await, Err(io::ErrorKind::Unsupported.into()))
    }
}

#[cfg(target_os = "linux")]
mod linux {
    use super::Counts;
    use rustix::{
        fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags},
        io::Errno,
    };
    use std::{
        collections::BTreeMap,
        ffi::OsStr,
        io,
        mem::MaybeUninit,
        os::{fd::OwnedFd, unix::ffi::OsStrExt},
        path::PathBuf,
    };

    pub(super) struct Watch<'a> {
        queue: OwnedFd,
        /// Links can give one watched object several paths.
        paths: BTreeMap<i32, Vec<&'a PathBuf>>,
    }

    impl<'a> Watch<'a> {
        pub(super) fn start(paths: &'a [PathBuf]) -> io::Result<Self> {
            let queue = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
            let mut watch = Self { queue, paths: BTreeMap::new() };
            for path in paths {
                // The kernel would merge two equal events that have no other between them.
                match inotify::add_watch(&watch.queue, path, WatchFlags::OPEN | WatchFlags::CLOSE) {
                    Ok(id) => watch.paths.entry(id).or_default().push(path),
                    Err(Errno::ACCESS | Errno::NOENT | Errno::LOOP | Errno::NOTDIR) => {}
                    Err(error) => return Err(error.into()),
                }
            }
            Ok(watch)
        }

        pub(super) fn finish(self) -> io::Result<Counts> {
            // A busy directory could otherwise fill the queue as fast as it is read.
            for id in self.paths.keys() {
                inotify::remove_watch(&self.queue, *id).ok();
            }

            let mut buffer = [MaybeUninit::uninit(); 4096];
            let (mut events, mut opened) = (inotify::Reader::new(&self.queue, &mut buffer), Counts::new());
            loop {
                let event = match events.next() {
                    Err(Errno::AGAIN) => return Ok(opened),
                    other => other?,
                };
                if event.events().contains(ReadFlags::QUEUE_OVERFLOW) {
                    return Err(io::Error::other("too many files were opened"));
                }
                if event.events() == ReadFlags::OPEN {
                    let name = event.file_name().map(|name| OsStr::from_bytes(name.to_bytes()));
                    for &path in self.paths.get(&event.wd()).into_iter().flatten() {
                        *opened
                            .entry(name.map_or_else(|| path.clone(), |name| path.join(name)))
                            .or_default() += 1;
                    }
                }
            }
        }
    }
}
