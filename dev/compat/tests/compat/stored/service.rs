//! The lock service opens the SQLite file and the tokens file of 05e0205, and its clients keep their holds.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use leasehold::sqlite::{self, Sqlite};
use leasehold::{Engine, Env, ErrorKind, IfFree, Token};
use leasehold_server::{Config, Server};
use leasehold_testkit::TempDir;
use leasehold_testkit::dynamodb::DynamoDb;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::engines::{BOOT_ID, UPTIME, assert_opens_whole, stopped};
use super::{copy, expected, read};

/// The bearer token that may read and lock `shop/`, with a TTL of at most 5 min.
const SHOP: &str = "lht_bb016c1c61a59b4b3c5419597e3f2b88ccf05a9461ac51aa3f9b11f9f7dd12d9";
/// The bearer token with the right `admin`.
const OPERATOR: &str = "lht_4d88dddf244ef5df9637ddc268b1483f9a6cbe7bbf90e5841405a533760d5f5b";
/// The key with which `shop` acquired `shop/order`.
const KEY: &str = "0123456789abcdef012345";

async fn open(directory: &TempDir, boot_id: &str) -> Sqlite {
    let mut config = sqlite::Config::new(directory.path().join("service.db")).for_service();
    config.boot_id = Some(boot_id.to_owned());
    Sqlite::open(config, stopped(UPTIME)).await.unwrap()
}

/// Starts the service with the tokens file in `directory`.
async fn serve(engine: Arc<dyn Engine>, directory: &TempDir) -> SocketAddr {
    let mut config = Config::default();
    (config.listen, config.tokens) =
        ((Ipv4Addr::LOCALHOST, 0).into(), Some(directory.path().join("tokens.json")));
    let server = Server::bind(engine, config).await.unwrap();
    let address = server.address();
    tokio::spawn(server.run(std::future::pending()));
    address
}

/// Sends a request to `/v1/{route}`, and returns the status and the body.
async fn send(address: SocketAddr, bearer: &str, route: &str, body: Option<Value>) -> (u16, Value) {
    let (method, body) = body.map_or(("GET", String::new()), |body| ("POST", body.to_string()));
    let head = format!("{method} /v1/{route} HTTP/1.0\r\nHost: {address}\r\nAuthorization: Bearer {bearer}");
    let request =
        format!("{head}\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let (mut stream, mut response) = (TcpStream::connect(address).await.unwrap(), String::new());
    stream.write_all(request.as_bytes()).await.unwrap();
    stream.read_to_string(&mut response).await.unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    (head.split(' ').nth(1).unwrap().parse().unwrap(), serde_json::from_str(body).unwrap_or_default())
}

#[tokio::test]
async fn sqlite_schema_1001() {
    for boot_id in [BOOT_ID, "00000000-0000-4000-8000-000000000002"] {
        let directory = copy("service");
        assert_opens_whole(&open(&directory, boot_id).await, "service").await;
    }
}

#[tokio::test]
async fn bearer_tokens_keep_their_grants_and_keys_their_claims() {
    let directory = copy("service");
    let address = serve(Arc::new(open(&directory, BOOT_ID).await), &directory).await;

    let grant = async |bearer| {
        let (_, info) = send(address, bearer, "info", None).await;
        json!([info["principal"], info["prefixes"], info["rights"], info["max_ttl_ms"]])
    };
    assert_eq!(grant(SHOP).await, json!(["shop", ["shop/"], ["read", "lock"], 300_000]));
    assert_eq!(grant(OPERATOR).await, json!(["operator", [""], ["admin"], 86_400_000]));

    let holders = async || send(address, SHOP, "lock?name=shop/order", None).await.1["holders"].take();
    let renewal =
        json!({ "name": "shop/order", "key": KEY, "token": holders().await[0]["token"], "ttl_ms": 60_000 });
    let (status, body) = send(address, SHOP, "renew", Some(renewal)).await;
    assert_eq!(status, 200, "the key must lead to the stored claim id: {body}");
    assert_eq!(
        send(address, SHOP, "release", Some(json!({ "name": "shop/order", "key": KEY }))).await.0,
        204
    );
    assert_eq!(holders().await, json!([]));
}

#[tokio::test]
async fn a_stored_reservation_can_be_extended_and_ended_by_its_principal() {
    let (server, directory) = (DynamoDb::start().unwrap(), copy("service"));
    server.make_table("locks", &["lock_name"]).unwrap();
    let mut item: Value = serde_json::from_str(&read("dynamodb-reservation/items.jsonl")).unwrap();
    // The clock of dynalite cannot be stopped, so the last renewal moves to the present.
    item["claims"]["L"][0]["M"]["seen_s"]["N"] =
        (Env::system().clock.wall_micros() / 1_000_000).to_string().into();
    server.ask("PutItem", &json!({ "TableName": "locks", "Item": item })).unwrap();
    let engine =
        leasehold::open(&format!("{}&timeout=30s", server.url_of("locks", server.addr()))).await.unwrap();
    let url = format!("leasehold://{}?token={SHOP}", serve(engine, &directory).await);
    let mutex = leasehold::connect(&url).await.unwrap().mutex("shop/staging").unwrap();
    let token = Token::new(expected("dynamodb-reservation")["token"].as_u64().unwrap()).unwrap();
    assert!(mutex.try_lock().await.if_free().unwrap().is_none());
    mutex.extend_reservation(token, Duration::from_secs(300)).await.unwrap();
    assert!(mutex.end_reservation(token).await.unwrap());
    assert!(mutex.try_lock().await.unwrap().token() > token);
}

/// `job 7` has three reservations, of which two have a worker with an inner run. `job 8` waits for the member `a`.
#[tokio::test]
async fn owner_ids_keep_their_principal_and_their_helper_mutexes() {
    let (directory, tokens) = (copy("service-owner-ids"), copy("service"));
    let address = serve(Arc::new(open(&directory, BOOT_ID).await), &tokens).await;
    let client = leasehold::connect(&format!("leasehold://{address}?token={SHOP}")).await.unwrap();
    for name in ["shop/staging", "shop/seats"] {
        let reservation = client.mutex(name).unwrap().reservation("job 7").unwrap();
        let found = reservation.find().await.unwrap().unwrap();
        assert_eq!(found.work_inside(Duration::ZERO).await.unwrap_err().kind(), ErrorKind::Busy, "{name}");
    }
    let racks = client.pool("shop/racks", ["a", "b"]).unwrap();
    for (id, member) in [("job 7", Some("a")), ("job 8", None), ("job 9", Some("b"))] {
        let reserved = racks.reservation(id).unwrap().reserve(Duration::from_secs(60)).await.unwrap();
        assert_eq!(reserved.and_then(|reserved| reserved.member).as_deref(), member, "{id}");
    }
}
