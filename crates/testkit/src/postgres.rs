//! A private PostgreSQL server that exits with the test process.
//!
//! Processes share no server, because an open transaction in one database affects the read positions in all others.
use ringfence_guard::postgres::migrate;
use std::{
    fs,
    io::Write,
    os::unix::{
        fs::{MetadataExt, chown},
        process::CommandExt,
    },
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};
use tokio::sync::OnceCell;
use tokio_postgres::{Client, Config, NoTls, config::Host};

/// Serves the database in the current directory until standard input closes, which it does however the parent exits.
/// It then removes the directory, unless the parent has written a line.
const SUPERVISE: &str = r#"
    "$2/postgres" -D data -k "$1" -c listen_addresses= -c max_connections=60 -c deadlock_timeout=200ms &
    server=$!
    read -r keep
    kill -INT "$server"
    wait "$server"
    [ "$keep" ] || rm -rf "$1"
"#;

/// The database that has the guard's schema.
const TEMPLATE: &str = "migrated";

/// With these rows, the guard would treat a copy of the template as a restored backup. Without them, the copy looks
/// like a dump of only the schema, and `migrate` inserts them as it does in a new database.
const DELETE_IDENTITY: &str = "TRUNCATE ringfence.schema_version, ringfence.history, ringfence.installation";

struct Server {
    directory: PathBuf,
    supervisor: Child,
}

impl Server {
    /// Returns the server of this process.
    async fn shared() -> &'static Self {
        static SERVER: OnceCell<Server> = OnceCell::const_new();
        let start = async || {
            let directory = tempfile::Builder::new().prefix("ringfence-pg-").tempdir().unwrap().keep();
            copy_or_create_data(&directory).await;
            Self::start(&directory)
        };
        SERVER.get_or_init(start).await
    }

    fn start(directory: &Path) -> Self {
        let mut command = unprivileged(Path::new("sh"), directory);
        command.args(["-c", SUPERVISE, "sh"]).arg(directory).arg(installed_programs());
        let log = fs::File::create(directory.join("log")).unwrap();
        command.stdin(Stdio::piped()).stdout(log.try_clone().unwrap()).stderr(log);
        Self { directory: directory.to_owned(), supervisor: command.spawn().unwrap() }
    }

    /// Stops the server, and keeps its directory.
    fn stop(mut self) {
        writeln!(self.supervisor.stdin.take().unwrap(), "keep").unwrap();
        self.supervisor.wait().unwrap();
    }

    fn config(&self, database: &str) -> Config {
        let mut config = Config::new();
        config.host_path(&self.directory).user("postgres").dbname(database);
        config
    }

    async fn create_database(&self, name: &str, template: &str) -> Config {
        let client = until_connected(&self.config("postgres")).await;

        // Since version 15, the default is to copy through the WAL, which takes twice the CPU time.
        let version = client.query_one("SELECT current_setting('server_version_num')::integer", &[]).await;
        let strategy = if version.unwrap().get::<_, i32>(0) >= 150_000 { "STRATEGY FILE_COPY" } else { "" };
        client
            .batch_execute(&format!("CREATE DATABASE {name} TEMPLATE {template} {strategy}"))
            .await
            .unwrap();
        self.config(name)
    }
}

fn run(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Puts `data` into the directory. `initdb` and the migrations are slow, so their result is kept beside the test
/// program and copied. The program contains the migrations, so each build of it starts again.
async fn copy_or_create_data(directory: &Path) {
    let program = std::env::current_exe().unwrap();
    let (data, cached) = (directory.join("data"), program.with_extension("postgres"));
    let modified = |path: &Path| path.metadata().unwrap().modified().unwrap();
    let user = directory.metadata().unwrap().uid();
    let inputs = format!("{:?}", (user, modified(&program), modified(&installed_programs().join("initdb"))));

    // Other test processes wait while this one creates or reads the copy.
    fs::create_dir_all(&cached).unwrap();
    let lock = fs::File::open(&cached).unwrap();
    lock.lock().unwrap();

    let (cached_data, cached_inputs) = (cached.join("data"), cached.join("inputs"));
    if fs::read_to_string(&cached_inputs).is_ok_and(|found| found == inputs) {
        return run(Command::new("cp").arg("-a").args([&cached_data, &data]));
    }

    // The inputs are written last, so that an interrupted copy is never used.
    create_data(directory).await;
    run(Command::new("rm").arg("-rf").args([&cached_inputs, &cached_data]));
    run(Command::new("cp").arg("-a").args([&data, &cached_data]));
    fs::write(cached_inputs, inputs).unwrap();
}

async fn create_data(directory: &Path) {
    let options = "--pgdata=data --auth=trust --username=postgres --no-sync --encoding=UTF8 --locale=C";
    run(unprivileged(&installed_programs().join("initdb"), directory).args(options.split(' ')));
    // On the command line, the setting would override the `ALTER SYSTEM` of the benchmarks.
    let settings = fs::File::options().append(true).open(directory.join("data/postgresql.conf"));
    writeln!(settings.unwrap(), "fsync = off").unwrap();

    let server = Server::start(directory);
    let mut client = connect(&server.create_database(TEMPLATE, "template1").await).await.unwrap();
    migrate(&mut client).await.unwrap();
    client.batch_execute(DELETE_IDENTITY).await.unwrap();
    server.stop();
}

/// Returns a command that runs in `directory`. PostgreSQL does not run as root, so if this process is root's, the
/// directory and the command are given to the user `nobody`.
pub fn unprivileged(program: &Path, directory: &Path) -> Command {
    let mut command = Command::new(program);
    command.current_dir(directory);
    if rustix::process::geteuid().is_root() {
        let users = fs::read_to_string("/etc/passwd").unwrap();
        let nobody =
            users.lines().find(|line| line.starts_with("nobody:")).expect("there is a user `nobody`");
        let ids: Vec<u32> = nobody.split(':').skip(2).take(2).map(|id| id.parse().unwrap()).collect();
        chown(directory, Some(ids[0]), Some(ids[1])).unwrap();
        command.uid(ids[0]).gid(ids[1]);
    }
    command
}

/// Locates `postgres` and `initdb`. Debian installs them outside `PATH`, in one directory per version.
pub fn programs() -> Option<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten();
    let mut directories: Vec<_> = versions.map(|version| version.unwrap().path().join("bin")).collect();
    directories.extend(std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()));
    directories.into_iter().find(|directory| directory.join("initdb").is_file())
}

fn installed_programs() -> PathBuf {
    programs()
        .expect("PostgreSQL is not installed: `apt-get install postgresql`, or run scripts/setup postgres")
}

async fn copy_of(template: &str) -> Config {
    static DATABASES: AtomicU64 = AtomicU64::new(0);
    let name = format!("test_{}", DATABASES.fetch_add(1, Ordering::Relaxed));
    Server::shared().await.create_database(&name, template).await
}

/// Creates an empty database and returns its connection settings.
pub async fn empty_database() -> Config {
    copy_of("template1").await
}

/// Creates a database with the guard's schema, which is much faster than migrating an empty one.
pub async fn migrated_database() -> Config {
    let config = copy_of(TEMPLATE).await;
    migrate(&mut connect(&config).await.unwrap()).await.unwrap();
    config
}

/// Returns the directory of the server's socket.
pub fn socket_directory(config: &Config) -> &Path {
    let [Host::Unix(directory)] = config.get_hosts() else { panic!("{config:?} is not a test database") };
    directory
}

/// Formats the settings as a connection string for clients in other languages.
pub fn dsn(config: &Config) -> String {
    let (directory, name) = (socket_directory(config).display(), config.get_dbname().unwrap_or_default());
    format!("host={directory} user=postgres dbname={name}")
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
