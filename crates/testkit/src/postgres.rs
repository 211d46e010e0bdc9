//! A private PostgreSQL server that exits with the test process.
use std::{
    fs,
    os::unix::fs::{MetadataExt, chown},
    path::{Path, PathBuf},
    process::{ChildStdin, Command, Stdio},
    sync::{
        LazyLock,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio_postgres::{Client, Config, NoTls};

/// Serves the database in the directory until standard input closes, then cleans up.
/// Standard input closes however the parent exits.
const SUPERVISE: &str = r#"
    cd "$1" || exit 1
    echo 'fsync = off' >>data/postgresql.conf
    "$2/postgres" -D data -k "$1" -c listen_addresses= -c max_connections=60 -c deadlock_timeout=200ms &
    server=$!
    read -r _
    kill -INT "$server"
    wait "$server"
    rm -rf "$1"
"#;

struct Server {
    directory: PathBuf,
    _lifeline: ChildStdin,
}

static SERVER: LazyLock<Server> = LazyLock::new(Server::start);

impl Server {
    fn start() -> Self {
        let directory = tempfile::Builder::new().prefix("ringfence-pg-").tempdir().unwrap().keep();
        initialize(&directory);
        let mut command = unprivileged(&directory);
        command.args(["sh", "-c", SUPERVISE, "sh"]).arg(&directory).arg(programs());
        let log = fs::File::create(directory.join("log")).unwrap();
        command.stdin(Stdio::piped()).stdout(log.try_clone().unwrap()).stderr(log);
        let lifeline = command.spawn().expect("setpriv and sh are there").stdin.take().unwrap();
        Self { directory, _lifeline: lifeline }
    }

    fn config(&self, database: &str) -> Config {
        let mut config = Config::new();
        config.host_path(&self.directory).user("postgres").dbname(database);
        config
    }
}

fn run(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Creates `data` in the directory. `initdb` is slow, so its result is kept beside the test programs and copied.
fn initialize(directory: &Path) {
    let (initdb, data) = (programs().join("initdb"), directory.join("data"));
    let name =
        format!("postgres-{}-{}", directory.metadata().unwrap().uid(), initdb.metadata().unwrap().mtime());
    let template = std::env::current_exe().unwrap().with_file_name(name);
    if template.exists() {
        return run(Command::new("cp").arg("-a").args([&template, &data]));
    }
    let options = "--pgdata=data --auth=trust --username=postgres --no-sync --encoding=UTF8 --locale=C";
    run(unprivileged(directory).arg(initdb).args(options.split(' ')).current_dir(directory));
    let partial = tempfile::tempdir_in(template.parent().unwrap()).unwrap();
    run(Command::new("cp").arg("-a").arg(&data).arg(partial.path()));
    // This fails if another test was first.
    fs::rename(partial.path().join("data"), template).ok();
}

/// PostgreSQL does not run as root.
fn unprivileged(directory: &Path) -> Command {
    let is_root = fs::metadata("/proc/self").unwrap().uid() == 0;
    if !is_root {
        return Command::new("env");
    }
    let nobody = fs::read_to_string("/etc/passwd").unwrap();
    let nobody = nobody.lines().find(|line| line.starts_with("nobody:")).expect("there is a user `nobody`");
    let ids: Vec<u32> = nobody.split(':').skip(2).take(2).map(|id| id.parse().unwrap()).collect();
    chown(directory, Some(ids[0]), Some(ids[1])).unwrap();
    let mut command = Command::new("setpriv");
    command.args([format!("--reuid={}", ids[0]), format!("--regid={}", ids[1]), "--clear-groups".to_owned()]);
    command
}

/// Locates `postgres` and `initdb`. Debian installs them outside `PATH`, in one directory per version.
fn programs() -> PathBuf {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten();
    let mut directories: Vec<_> = versions.map(|version| version.unwrap().path().join("bin")).collect();
    directories.extend(std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()));
    let found = directories.into_iter().find(|directory| directory.join("initdb").is_file());
    found.expect("PostgreSQL is not installed: `apt-get install postgresql`, or run scripts/setup postgres")
}

/// Creates an empty database and returns its connection settings.
pub async fn fresh_database() -> Config {
    static DATABASES: AtomicU64 = AtomicU64::new(0);
    let name = format!("test_{}", DATABASES.fetch_add(1, Ordering::Relaxed));
    let client = until_connected(&SERVER.config("postgres")).await;
    client.batch_execute(&format!("CREATE DATABASE {name}")).await.unwrap();
    SERVER.config(&name)
}

/// Formats the settings as a connection string for clients in other languages.
pub fn dsn(config: &Config) -> String {
    format!(
        "host={} user=postgres dbname={}",
        SERVER.directory.display(),
        config.get_dbname().unwrap_or_default()
    )
}

pub async fn connect(config: &Config) -> Result<Client, tokio_postgres::Error> {
    let (client, connection) = config.connect(NoTls).await?;
    #[expect(clippy::disallowed_methods, reason = "it ends with its client")]
    tokio::spawn(async move {
        // Ignore errors from terminated connections. The client reports them to its caller.
        connection.await.unwrap_or_default();
    });
    Ok(client)
}

async fn until_connected(config: &Config) -> Client {
    let start = Instant::now();
    loop {
        match connect(config).await {
            Ok(client) => return client,
            Err(error) => {
                let waited = start.elapsed();
                assert!(waited < Duration::from_secs(60), "PostgreSQL does not start: {error}");
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    }
}
