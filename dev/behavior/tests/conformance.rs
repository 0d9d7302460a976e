//! The suite once on every engine, with one real server each (five for Redlock). `.ci/long` runs it under chaos, on clusters and
//! on other server versions.

fn main() -> std::process::ExitCode {
    // Engines with long minimum TTLs come first, so that the others run while those tests wait.
    leasehold_behavior::main(&[
        "consul:temp",
        "etcd:temp",
        "zookeeper:temp",
        "dynamodb:temp",
        "memory:",
        "record:",
        "sqlite:temp",
        "mariadb:temp",
        "mariadb+getlock:temp",
        "postgres:temp",
        "postgres+advisory:temp",
        "redis:temp",
        "redlock:temp",
        "service:temp",
        "tiers:temp",
    ])
}
