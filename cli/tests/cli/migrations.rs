//! Many processes migrate a new database at start-up, each under `leasehold run migrate`.

use std::fs;

use leasehold_testkit::postgres::Postgres;

use crate::support::World;

const PROCESSES: usize = 8;

const TABLE: &str = "CREATE TABLE orders (id int); INSERT INTO orders VALUES (1)";
const INDEX: &str = "CREATE INDEX CONCURRENTLY by_id ON orders (id)";

const ALEMBIC_ENV: &str = "
import os, sqlalchemy
from alembic import context

url = os.environ['DATABASE_URL'].replace('postgres:', 'postgresql+psycopg:')
with sqlalchemy.create_engine(url).connect() as connection:
    context.configure(connection=connection)
    with context.begin_transaction():
        context.run_migrations()
";

/// By default, Flyway keeps a transaction open for its own lock, and a concurrent index waits for that forever.
const FLYWAY_MAIN: &str = r#"
class Migrate {
  public static void main(String[] args) {
    var url = java.net.URI.create(System.getenv("DATABASE_URL"));
    org.flywaydb.core.Flyway.configure()
        .configuration(java.util.Map.of("flyway.postgresql.transactional.lock", "false"))
        .dataSource("jdbc:postgresql://" + url.getHost() + ":" + url.getPort() + url.getPath(), url.getUserInfo(), "")
        .locations("filesystem:versions")
        .load()
        .migrate();
  }
}"#;

/// On each engine, the first process starts its tool once all others wait.
fn migrate(files: &[(&str, &str)], tool: &str) {
    for scheme in ["postgres:", "postgres+advisory:"] {
        let (world, server) = (World::new(), Postgres::start().unwrap());
        fs::create_dir(world.path("versions")).unwrap();
        for (name, text) in files {
            fs::write(world.path(name), text).unwrap();
        }
        server.sql("CREATE USER app; ALTER DATABASE postgres OWNER TO app").unwrap();
        let (url, mut entered, go) = (server.url_of("app"), world.fifo("entered"), world.fifo("go"));
        let engine = format!("{}?schema=leasehold", url.replace("postgres:", scheme));
        let start = |nth| {
            let script = format!(
                "echo {nth} >entered; mkdir alone && read line <go && DATABASE_URL={url} {tool} && rmdir alone"
            );
            Some(world.run(&["--engine", &engine, "migrate"], &script))
        };
        let mut processes: Vec<_> = (0..PROCESSES).map(start).collect();
        for turn in 0..PROCESSES {
            let holder = processes[entered.line().parse::<usize>().unwrap()].take().unwrap();
            if turn == 0 {
                for waiter in processes.iter_mut().flatten() {
                    waiter.says("waiting");
                }
            }
            go.say("");
            let ended = holder.end();
            assert_eq!(ended.code(), 0, "{scheme} {ended:?}");
        }
        let rows = "SELECT count(*) FROM public.orders, pg_index WHERE indexrelid = 'by_id'::regclass AND indisvalid";
        assert_eq!(server.sql(rows).unwrap(), "1", "{scheme}");
    }
}

#[test]
#[ignore = "long: needs Alembic"]
fn alembic_migrates_postgres_from_many_processes() {
    let revision = format!(
        "
from alembic import op

revision, down_revision = '1', None

def upgrade():
    op.execute('{TABLE}')
    with op.get_context().autocommit_block():
        op.execute('{INDEX}')
"
    );
    let files = [
        ("alembic.ini", "[alembic]\nscript_location = ."),
        ("env.py", ALEMBIC_ENV),
        ("versions/1.py", &revision),
    ];
    let python = leasehold_testkit::python().unwrap();
    migrate(&files, &format!("'{}' -m alembic upgrade head", python.display()));
}

#[test]
#[ignore = "long: needs Flyway"]
fn flyway_migrates_postgres_from_many_processes() {
    let files =
        [("Migrate.java", FLYWAY_MAIN), ("versions/V1__table.sql", TABLE), ("versions/V2__index.sql", INDEX)];
    let jars = leasehold_testkit::flyway().unwrap();
    migrate(&files, &format!("java -XX:TieredStopAtLevel=1 -cp '{}/*' Migrate.java", jars.display()));
}
