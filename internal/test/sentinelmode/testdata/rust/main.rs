//! Uses redis-rs in Sentinel mode: see the type library in libraries_test.go.

use redis::sentinel::{SentinelClient, SentinelServerType};
use redis::{Commands, Connection, RedisResult};
use std::time::Duration;

/// Keeps the connection only if the request succeeds, because the library does not reconnect.
fn request(
    client: &mut SentinelClient,
    kept: &mut Option<Connection>,
    master: bool,
    key: &str,
) -> RedisResult<String> {
    let mut conn = match kept.take() {
        Some(conn) => conn,
        None => client.get_connection()?,
    };
    // The library checks the role of a master without a timeout. So this one must outlast the failover.
    conn.set_read_timeout(Some(Duration::from_secs(3)))?;
    let reply = if master {
        conn.set(key, 1)?
    } else {
        conn.get(key)?
    };
    *kept = Some(conn);
    Ok(reply)
}

fn main() -> RedisResult<()> {
    let args: Vec<String> = std::env::args().collect();
    let master = args[1] == "master";
    let role = if master {
        SentinelServerType::Master
    } else {
        SentinelServerType::Replica
    };
    let sentinels = args[2..]
        .iter()
        .map(|port| format!("redis://127.0.0.1:{port}"));
    let mut client = SentinelClient::build(sentinels.collect(), "mymaster".into(), None, role)?;
    let mut kept = None;
    for key in std::io::stdin().lines() {
        match request(&mut client, &mut kept, master, &key?) {
            Ok(reply) => println!("{reply}"),
            Err(error) => println!("{error}"),
        }
    }
    Ok(())
}
