//! What 2d243c0d added to the engine crates of 7a9a257.

use leasehold_core::examine::Finding;

// leasehold_mysql

fields!(leasehold_mysql::Config { max_connections: usize; .. });

// leasehold_postgres

fields!(leasehold_postgres::Config { max_connections: usize; .. });

// leasehold_sqlite

methods!(leasehold_sqlite::Config {
    fn other_default_in_use(&self) -> Option<Finding>;
});
