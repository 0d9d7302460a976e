//! What 05e0205 added to the engine crates of 7a9a257.

use std::time::Duration;

use leasehold_core::examine::Finding;
use leasehold_core::tls::{Mode, Tls};
use leasehold_core::{EngineInfo, Result};

fields!(leasehold_consul::Config { tls_mode: Mode, tls_server_name: Option<String>; .. });

fields!(leasehold_dynamodb::Config { takeover_margin: Option<Duration>, tls: Tls, tls_mode: Option<Mode>; .. });

same_items!(in_etcd: leasehold_etcd == leasehold_core::tls { TlsMode = Mode });
fields!(leasehold_etcd::Config { tls_mode: Mode; .. });

same_items!(in_mysql: leasehold_mysql == leasehold_core::tls { SslMode = Mode });
fields!(leasehold_mysql::Config { sslmode: Option<Mode>; .. });

functions!(leasehold_postgres {
    fn url_from_keywords(text: &str) -> Result<Option<String>>;
});
fields!(leasehold_postgres::Config { local_handoff: bool, schema: Option<String>; .. });

fields!(leasehold_quorum::Config { warnings: Vec<String>, findings: Vec<Finding>; .. });

fields!(leasehold_redis::Access { tls_mode: Option<Mode>; .. });
fields!(leasehold_redis::Config { local_handoff: bool, warnings: Vec<String>; .. });

functions!(leasehold_sqlite {
    fn service_info() -> EngineInfo;
});
methods!(leasehold_sqlite::Config {
    fn for_service(self) -> leasehold_sqlite::Config;
});
