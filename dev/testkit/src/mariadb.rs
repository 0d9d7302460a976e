//! MariaDB: one server, and replicas of it. And MySQL, which speaks the same protocol.

use std::fs;
use std::io;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::unistd::{Uid, User};

use crate::certificates::Certificates;
use crate::port::Port;
use crate::server::{Recipe, Server};
use crate::wait::{Asked, until};
use crate::{template, tools};

/// The database that everybody uses.
const DATABASE: &str = "leasehold";
const SOCKET: &str = "socket";

/// By default, MySQL's superuser can log in only over the socket. MySQL 8.0 needs each statement on its own line.
const USERS: &str = "CREATE USER root@'127.0.0.1';\nGRANT ALL ON *.* TO root@'127.0.0.1' WITH GRANT OPTION;";
/// Else MySQL wants a folder to be there for files that statements read and write.
const NO_FILES: &str = "--secure-file-priv=";

/// Which program to test with, if the test does not say: `mariadb` or `mysql`.
const FLAVOUR_VARIABLE: &str = "LEASEHOLD_MYSQL_SERVER";

/// Which settings every server starts with: `default` or `odd`.
const SETTINGS_VARIABLE: &str = "LEASEHOLD_SERVER_SETTINGS";

/// Legal settings that change what a statement means, unless the session overrides them.
const ODD: [(&str, &str); 19] = [
    ("autocommit", "0"),
    ("character-set-server", "latin1"),
    ("collation-server", "latin1_bin"),
    ("completion-type", "RELEASE"),
    ("default-storage-engine", "MyISAM"),
    ("default-time-zone", "-09:30"),
    ("div-precision-increment", "0"),
    ("explicit-defaults-for-timestamp", "0"),
    ("group-concat-max-len", "4"),
    ("lock-wait-timeout", "1"),
    ("max-join-size", "1"),
    ("max-sort-length", "64"),
    (
        "sql-mode",
        "ANSI,NO_BACKSLASH_ESCAPES,NO_UNSIGNED_SUBTRACTION,NO_AUTO_VALUE_ON_ZERO,PAD_CHAR_TO_FULL_LENGTH",
    ),
    ("transaction-isolation", "SERIALIZABLE"),
    ("loose-idle-transaction-timeout", "1"),
    ("loose-innodb-snapshot-isolation", "ON"),
    ("loose-query-cache-type", "ON"),
    ("loose-sql-require-primary-key", "ON"),
    ("init-file", "../odd.sql"),
];
/// The odd settings that have no command-line option.
const ODD_SQL: &str =
    "SET GLOBAL sql_safe_updates = 1, sql_select_limit = 1, sql_auto_is_null = 1, unique_checks = 0;\n";
/// Lets a test's own statements work under the odd settings.
const USUAL_SQL: &str = "SET autocommit = 1, completion_type = 0, sql_safe_updates = 0, sql_big_selects = 1, \
    sql_select_limit = 1000000000, group_concat_max_len = 1048576, default_storage_engine = InnoDB";

/// Which of the two servers that speak the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flavour {
    /// `mariadbd`.
    MariaDb,
    /// MySQL's `mysqld`, by the name of `mysql-server`: MariaDB has a `mysqld` too.
    MySql,
}

impl Flavour {
    /// The one that the environment variable `LEASEHOLD_MYSQL_SERVER` names; MariaDB if it is not set.
    ///
    /// # Errors
    /// If it names neither.
    pub fn chosen() -> io::Result<Self> {
        tools::chosen(FLAVOUR_VARIABLE, [("mariadb", Self::MariaDb), ("mysql", Self::MySql)])
    }

    /// The path of its program.
    ///
    /// # Errors
    /// If it is not installed; says how to.
    pub fn program(self) -> io::Result<PathBuf> {
        match self {
            Self::MariaDb => tools::program("mariadbd"),
            Self::MySql => tools::program("mysql-server"),
        }
    }
}

/// What a server is to be like. By default it is of the [chosen](Flavour::chosen) flavour, and flushes each commit.
/// MariaDB loads the plugin `metadata_lock_info`, which lists the locks of `GET_LOCK`.
#[derive(Debug, Clone, Default)]
pub struct Builder {
    flavour: Option<Flavour>,
    options: Vec<(String, String)>,
    odd: bool,
    fake_clock: bool,
    tls: bool,
}

impl Builder {
    /// Of this flavour, whatever the environment says.
    #[must_use]
    pub fn flavour(mut self, flavour: Flavour) -> Self {
        self.flavour = Some(flavour);
        self
    }

    /// With this setting: `option("max-connections", "10")`. A later one wins.
    #[must_use]
    pub fn option(mut self, name: &str, value: &str) -> Self {
        self.options.push((name.to_owned(), value.to_owned()));
        self
    }

    /// With odd but legal settings, which `LEASEHOLD_SERVER_SETTINGS=odd` gives every server.
    #[must_use]
    pub fn odd(mut self) -> Self {
        self.odd = true;
        self
    }

    /// With TLS: [`MariaDb::url`] asks for it.
    #[must_use]
    pub fn tls(mut self) -> Self {
        self.tls = true;
        self
    }

    /// With the log that replicas follow.
    #[must_use]
    pub fn primary(self) -> Self {
        self.option("log-bin", "log").option("binlog-format", "ROW").option("sync-binlog", "1")
    }

    /// With a wall clock that can be shifted: [`Server::shift_clock`].
    #[must_use]
    pub fn fake_clock(mut self) -> Self {
        self.fake_clock = true;
        self
    }

    /// Starts it, and returns when it takes requests.
    ///
    /// # Errors
    /// If it does not come up.
    pub fn start(&self) -> io::Result<MariaDb> {
        let server = self.start_empty()?;
        server.sql(&format!("CREATE DATABASE {DATABASE}"), "mysql")?;
        Ok(server)
    }

    /// Starts a replica of this server, which is a [`primary`](Self::primary). It follows that and takes no writes.
    ///
    /// # Errors
    /// If it does not come up.
    pub fn start_replica_of(&self, primary: &MariaDb) -> io::Result<MariaDb> {
        let replica = self.clone().option("read-only", "ON").start_empty()?;
        let port = primary.port();
        let follow = match self.flavour.map_or_else(Flavour::chosen, Ok)? {
            Flavour::MariaDb => format!(
                "CHANGE MASTER TO MASTER_HOST = '127.0.0.1', MASTER_PORT = {port}, MASTER_USER = 'root',
                                  MASTER_USE_GTID = slave_pos;
                 START SLAVE"
            ),
            Flavour::MySql => format!(
                "CHANGE REPLICATION SOURCE TO SOURCE_HOST = '127.0.0.1', SOURCE_PORT = {port}, SOURCE_USER = 'root';
                 START REPLICA"
            ),
        };
        replica.sql(&follow, "mysql")?;
        Ok(replica)
    }

    /// Starts a Galera cluster of two MariaDB nodes, both of which take writes.
    ///
    /// # Errors
    /// If a node does not come up.
    pub fn start_galera(&self) -> io::Result<[MariaDb; 2]> {
        let transfers = Port::reserve()?;
        let node = |port: &Port, folder: &Path, seed: &str| {
            let address = format!("127.0.0.1:{}", port.companion());
            let provider = format!(
                "gcache.size=8M;gmcast.listen_addr=tcp://{address};ist.recv_addr={}",
                transfers.addr()
            );
            self.clone()
                .flavour(Flavour::MariaDb)
                .option("wsrep-on", "ON")
                .option("wsrep-provider", "/usr/lib/galera/libgalera_smm.so")
                .option("wsrep-provider-options", &provider)
                .option("wsrep-cluster-address", &format!("gcomm://{seed}"))
                .option("wsrep-node-address", &address)
                .option("wsrep-sst-method", "mysqldump")
                .option("wsrep-sst-auth", "root:")
                .option("wsrep-sst-receive-address", &port.addr().to_string())
                .option("binlog-format", "ROW")
                .option("innodb-autoinc-lock-mode", "2")
                .recipe(port, folder)
        };
        // A node refuses to read tables until it has caught up.
        let synced = |node: &MariaDb| {
            until(format_args!("{} joined the cluster", node.server), || {
                Asked::from(node.sql("SELECT COUNT(*) FROM db", "mysql").map(drop))
            })
        };
        let first =
            MariaDb { server: Server::start(|port, folder| node(port, folder, ""))?, certificates: None };
        synced(&first)?;
        first.sql(&format!("CREATE DATABASE {DATABASE}"), "mysql")?;
        // The second node starts from a copy of the first, so it needs no snapshot transfer.
        first.stop()?;
        let seed = format!("127.0.0.1:{}", first.second_port());
        let server = Server::at(Port::reserve()?, |port, folder| node(port, folder, &seed))?;
        succeed(Command::new("cp").arg("-a").arg(first.folder().join("data")).arg(server.folder()))?;
        first.restart()?;
        synced(&first)?;
        server.restart()?;
        let second = MariaDb { server, certificates: None };
        synced(&second)?;
        Ok([first, second])
    }

    fn start_empty(&self) -> io::Result<MariaDb> {
        let server = Server::start(|port, folder| self.recipe(port, folder))?;
        let certificates = self.tls.then(|| Certificates::of(server.folder()));
        Ok(MariaDb { server, certificates })
    }
}

/// A server that runs: all that [`Server`] can, and to be talked to.
#[derive(Debug)]
pub struct MariaDb {
    server: Server,
    certificates: Option<Certificates>,
}

impl MariaDb {
    /// Starts one with the defaults of [`Builder`].
    ///
    /// # Errors
    /// If it does not come up.
    pub fn start() -> io::Result<Self> {
        Self::builder().start()
    }

    /// One that is to be started.
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// Its URL, as the superuser, who needs no password.
    pub fn url(&self) -> String {
        let url = format!("mysql://root@{}/{DATABASE}", self.addr());
        match &self.certificates {
            Some(certificates) => {
                format!("{url}?sslmode=verify-full&ca={}", certificates.authority().display())
            }
            None => url,
        }
    }

    /// Gives these statements to its own client, which knows `DELIMITER` and stops at the first that fails.
    ///
    /// # Errors
    /// The server's own words.
    pub fn run(&self, statements: &str) -> io::Result<String> {
        self.sql(statements, DATABASE)
    }

    /// Has a replica follow nobody and take writes.
    ///
    /// # Errors
    /// The server's own words.
    pub fn promote(&self) -> io::Result<()> {
        self.sql("STOP REPLICA; RESET REPLICA ALL; SET GLOBAL read_only = OFF", "mysql").map(drop)
    }

    fn sql(&self, statements: &str, database: &str) -> io::Result<String> {
        client(&self.folder().join(SOCKET), statements, database)
    }
}

/// All that a server can.
impl Deref for MariaDb {
    type Target = Server;

    fn deref(&self) -> &Server {
        &self.server
    }
}

impl Builder {
    fn recipe(&self, port: &Port, folder: &Path) -> io::Result<Recipe> {
        let myself =
            User::from_uid(Uid::effective())?.ok_or_else(|| io::Error::other("this user has no name"))?;
        // It refuses to be root by accident.
        let data = format!("--datadir={}", folder.join("data").display());
        // Two that are made at once would meet in a common place for temporary files.
        let scratch = format!("--tmpdir={}", folder.display());
        let common = ["--no-defaults".to_owned(), format!("--user={}", myself.name), data, scratch];
        let flavour = self.flavour.map_or_else(Flavour::chosen, Ok)?;
        let program = flavour.program()?;
        let install = |installer: &Path, arguments: &[&str]| {
            succeed(Command::new(installer).args(&common).args(arguments).current_dir(folder)).map(drop)
        };
        match flavour {
            Flavour::MariaDb => {
                let arguments = ["--auth-root-authentication-method=normal", "--skip-test-db"];
                template::fill(&folder.join("data"), (&program, &arguments), || {
                    install(&tools::program("mariadb-install-db")?, &arguments)
                })?;
            }
            // No template: MySQL keeps the server's identity in its data directory.
            Flavour::MySql => {
                fs::write(folder.join("users.sql"), USERS)?;
                // Without `nosync` it waits seven seconds for the disk.
                let nosync = "--innodb-flush-method=nosync";
                install(&program, &["--initialize-insecure", "--init-file=../users.sql", nosync, NO_FILES])?;
            }
        }
        let socket = folder.join(SOCKET);
        let mut arguments = Vec::from(common);
        arguments.extend([
            format!("--port={}", port.number()),
            // Among a primary and its replicas each has its own.
            format!("--server-id={}", port.number()),
            "--bind-address=127.0.0.1".to_owned(),
            format!("--socket={}", socket.display()),
            "--pid-file=pid".to_owned(),
            "--skip-name-resolve".to_owned(),
        ]);
        if flavour == Flavour::MySql {
            arguments.extend([NO_FILES.to_owned(), "--mysqlx=OFF".to_owned()]);
        } else {
            arguments.push("--plugin-load=metadata_lock_info".to_owned());
        }
        if self.odd || tools::chosen(SETTINGS_VARIABLE, [("default", false), ("odd", true)])? {
            fs::write(folder.join("odd.sql"), ODD_SQL)?;
            arguments.extend(ODD.map(|(name, value)| format!("--{name}={value}")));
        }
        if self.tls {
            let certificates = Certificates::of(folder);
            certificates.make()?;
            let (cert, key) = certificates.server();
            for (option, file) in [("ca", certificates.authority()), ("cert", cert), ("key", key)] {
                arguments.push(format!("--ssl-{option}={}", file.display()));
            }
        }
        arguments.extend(self.options.iter().map(|(name, value)| format!("--{name}={value}")));
        Ok(Recipe {
            name: if flavour == Flavour::MySql { "mysql" } else { "mariadb" },
            program,
            arguments,
            fake_clock: self.fake_clock,
            ready: Box::new(move || client(&socket, "SELECT 1", "mysql").map(drop)),
        })
    }
}

fn client(socket: &Path, statements: &str, database: &str) -> io::Result<String> {
    let mut command = Command::new(tools::program("mariadb")?);
    command.args(["--no-defaults", "--batch", "--skip-column-names", "--user=root"]);
    command.arg(format!("--init-command={USUAL_SQL}"));
    command.arg(format!("--socket={}", socket.display())).arg(format!("--database={database}"));
    succeed(command.arg("--execute").arg(statements))
}

fn succeed(command: &mut Command) -> io::Result<String> {
    let output = command.output()?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).trim_end().to_owned());
    }
    let said = [output.stdout, output.stderr].concat();
    Err(io::Error::other(String::from_utf8_lossy(&said).trim().to_owned()))
}
