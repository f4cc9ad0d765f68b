//! PostgreSQL and PgBouncer for one test, in a temporary directory and at free ports.

use std::{
    env,
    ffi::OsString,
    fs,
    os::unix::{
        fs::{DirBuilderExt, MetadataExt, PermissionsExt, chown},
        process::CommandExt,
    },
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::OnceLock,
    time::Duration,
};

use dchan::{Outbox, tls::Authority};
use dchan_test_support::{PATIENCE, Process, Wait, free_addresses, missing_program};
use tempfile::TempDir;
use tokio_postgres::{Client, NoTls};

/// The password of the user `shop`, which may relay the default table and nothing else.
pub(crate) const PASSWORD: &str = "hunter2";
/// Neither server runs as root, so root hands them to this user.
const NOBODY: u32 = 65_534;

/// A server with the default table. Its certificate is for `localhost`, from the authority in `ca.pem`.
pub(crate) struct Postgres {
    process: Option<Process>,
    programs: PathBuf,
    pub(crate) port: u16,
    dir: TempDir,
}

impl Postgres {
    /// Returns `None` if PostgreSQL is not installed.
    pub(crate) async fn start() -> Option<(Self, Client)> {
        let initdb = find("initdb")?.canonicalize().unwrap();
        let dir = tempfile::tempdir().unwrap();
        hand_over(dir.path());
        let programs = initdb.parent().unwrap().into();
        let mut server = Self { process: None, programs, port: free_port(), dir };

        server.make_data_directory(&initdb);

        let authority = Authority::new().unwrap();
        let issued = authority.issue(["localhost"]).unwrap();
        server.write("ca.pem", authority.certificate_pem());
        server.write("data/server.crt", issued.certificate_pem());
        server.write("data/server.key", issued.key_pem());
        server.write(
            "data/pg_hba.conf",
            "host all admin all trust\nhost all all all scram-sha-256\n",
        );

        let admin = server.resume().await;
        admin.batch_execute(&Outbox::schema(Outbox::TABLE).unwrap()).await.unwrap();
        let user = format!(
            "SET password_encryption = 'scram-sha-256'; CREATE USER shop PASSWORD '{PASSWORD}';
             GRANT SELECT, UPDATE, DELETE ON dchan_outbox TO shop"
        );
        admin.batch_execute(&user).await.unwrap();
        Some((server, admin))
    }

    /// Runs `initdb` only for the first server, because it takes longer than most tests. The others get a copy of its files.
    fn make_data_directory(&self, initdb: &Path) {
        static FIRST: OnceLock<Entry> = OnceLock::new();

        let data = self.path("data");
        let first = FIRST.get_or_init(|| {
            let mut init = self.command(initdb);
            init.args(["--pgdata=data", "--username=admin", "--no-locale", "--encoding=UTF8"]);
            init.arg("--no-sync");
            Process::start(&mut init, self.path("initdb.log")).ends_with(0);
            Entry::read(&data)
        });

        if !data.exists() {
            first.write(&data);
        }
    }

    /// Starts the process, and connects as the administrator.
    pub(crate) async fn resume(&mut self) -> Client {
        let mut command = self.command(&self.programs.join("postgres"));
        command.args(["-D", "data", "-h", "127.0.0.1", "-p", &self.port.to_string()]);
        command.arg("-k").arg(self.dir.path());
        command.args(["--fsync=off", "--ssl=on", "--shared_buffers=16MB"]);
        self.process = Some(Process::start(&mut command, self.path("postgres.log")));
        self.connect().await
    }

    /// Stops the server cleanly, and starts it with the files that it has now.
    pub(crate) async fn restart(&mut self) -> Client {
        let mut process = self.process.take().unwrap();
        process.signal("-INT");
        process.wait();
        self.resume().await
    }

    /// Stops the server without a checkpoint. A kill would leave its shared memory behind.
    pub(crate) fn crash(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.signal("-QUIT");
            process.wait();
        }
    }

    pub(crate) async fn connect(&self) -> Client {
        connect(&self.admin_url()).await
    }

    /// Ends the connections of a user.
    pub(crate) async fn disconnect(&self, user: &str) {
        let query = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = $1";
        self.connect().await.execute(query, &[&user]).await.unwrap();
    }

    pub(crate) fn url(&self) -> String {
        url_at(self.port)
    }

    pub(crate) fn admin_url(&self) -> String {
        format!("postgres://admin@127.0.0.1:{}/postgres", self.port)
    }

    /// Starts PgBouncer in transaction mode, and returns it with its URL. Returns `None` if it is not installed.
    pub(crate) fn pooler(&self) -> Option<(Process, String)> {
        let program = find("pgbouncer")?;
        let port = free_port();

        // The reset after each transaction drops all that a client has left in its session.
        let settings = format!(
            "[databases]\npostgres = host=127.0.0.1 port={}\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\n\
             unix_socket_dir =\nauth_type = scram-sha-256\nauth_file = users.txt\npool_mode = transaction\n\
             default_pool_size = 2\nserver_reset_query = DISCARD ALL\nserver_reset_query_always = 1\n",
            self.port
        );
        self.write("pgbouncer.ini", &settings);
        self.write("users.txt", &format!("\"shop\" \"{PASSWORD}\"\n"));

        let process =
            Process::start(self.command(&program).arg("pgbouncer.ini"), self.path("pgbouncer.log"));
        Some((process, url_at(port)))
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn write(&self, name: &str, text: &str) {
        let path = self.path(name);
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        hand_over(&path);
    }

    fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        command.current_dir(&self.dir).stdin(Stdio::null()).stdout(Stdio::null());
        if self.dir.path().metadata().unwrap().uid() == NOBODY {
            command.uid(NOBODY).gid(NOBODY);
        }
        command
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        self.crash();
    }
}

/// A file, or a directory with all that it contains.
enum Entry {
    File(Vec<u8>),
    Directory(Vec<(OsString, Entry)>),
}

impl Entry {
    fn read(path: &Path) -> Self {
        if path.is_file() {
            return Self::File(fs::read(path).unwrap());
        }

        let children = fs::read_dir(path).unwrap().map(Result::unwrap);
        Self::Directory(
            children.map(|child| (child.file_name(), Self::read(&child.path()))).collect(),
        )
    }

    fn write(&self, path: &Path) {
        match self {
            Self::File(content) => fs::write(path, content).unwrap(),
            Self::Directory(children) => {
                // PostgreSQL refuses a data directory that others can write to.
                fs::DirBuilder::new().mode(0o700).create(path).unwrap();
                for (name, child) in children {
                    child.write(&path.join(name));
                }
            }
        }
        hand_over(path);
    }
}

pub(crate) async fn connect(url: &str) -> Client {
    let connecting = async || tokio_postgres::connect(url, NoTls).await.ok();
    let wait = Wait::at_most(PATIENCE).every(Duration::from_millis(50));
    let (client, connection) = wait.until_async("PostgreSQL listens", connecting).await;
    tokio::spawn(connection);
    client
}

fn url_at(port: u16) -> String {
    format!("postgres://shop:{PASSWORD}@127.0.0.1:{port}/postgres")
}

fn free_port() -> u16 {
    free_addresses::<1>()[0].rsplit(':').next().unwrap().parse().unwrap()
}

fn hand_over(path: &Path) {
    if path.metadata().unwrap().uid() == 0 {
        chown(path, Some(NOBODY), Some(NOBODY)).unwrap();
    }
}

/// Looks for a program where Debian installs it, and then in `PATH`. Says so if there is none.
fn find(program: &str) -> Option<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let mut dirs: Vec<_> = versions.map(|version| version.path().join("bin")).collect();
    dirs.sort_by(|a, b| b.cmp(a));
    dirs.push("/usr/sbin".into());
    dirs.extend(env::split_paths(&env::var_os("PATH").unwrap_or_default()));

    let found = dirs.into_iter().map(|dir| dir.join(program)).find(|path| path.is_file());
    if found.is_none() {
        missing_program(program);
    }
    found
}
