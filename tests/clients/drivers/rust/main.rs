//! The driver of a stub of tonic, which has no service config: the loop of docs/clients/grpc.md.

use serde_json::{Value, json};
use std::time::{Duration, Instant};
use tonic::Code::{Aborted, Cancelled, DeadlineExceeded, Unavailable, Unknown};
use tonic::{Request, Status, transport::Channel};

pub mod pb {
    tonic::include_proto!("holdfast.v1");
}

async fn increment(nodes: &mut [Channel], asked: &Value) -> Result<i64, Status> {
    let text = |field: &str| asked[field].as_str().unwrap().to_string();
    let began = Instant::now();
    loop {
        let mut request = Request::new(pb::IncrementRequest {
            key: Some(pb::Key { namespace: text("namespace"), name: Some(pb::key::Name::KeyText(text("key"))) }),
            increment: Some(pb::Increment { by: 1, ..Default::default() }),
            request_id: None,
        });
        request.metadata_mut().insert("idempotency-key", text("idempotency_key").parse().unwrap());
        request.set_timeout(Duration::from_secs(2));
        nodes.rotate_left(1);
        let status = match pb::cache_client::CacheClient::new(nodes[0].clone()).increment(request).await {
            Ok(answer) => return Ok(answer.get_ref().number),
            Err(status) => status,
        };
        let wait_ms = status.metadata().get("holdfast-retry-after-ms").and_then(|ms| ms.to_str().ok()?.parse().ok());
        // tonic reports its own deadline as Cancelled.
        let may_pass = matches!(status.code(), Unavailable | Aborted | Unknown | DeadlineExceeded | Cancelled);
        if !(may_pass || wait_ms.is_some()) || began.elapsed().as_secs() > 50 {
            return Err(status);
        }
        tokio::time::sleep(Duration::from_millis(wait_ms.unwrap_or(50))).await;
    }
}

#[tokio::main]
async fn main() {
    let mut nodes = Vec::new();
    for line in std::io::stdin().lines() {
        let asked: Value = serde_json::from_str(&line.unwrap()).unwrap();
        let mut answer = json!({"id": asked["id"]});
        if let Some(endpoints) = asked["endpoints"].as_str() {
            let connect = |node| Channel::from_shared(format!("http://{node}")).unwrap().connect_lazy();
            nodes = endpoints.split(',').map(connect).collect();
        } else {
            match increment(&mut nodes, &asked).await {
                Ok(sum) => answer["ok"] = json!(sum.to_string()),
                Err(status) => answer["error"] = json!({"message": status.to_string()}),
            }
        }
        println!("{answer}");
    }
}
