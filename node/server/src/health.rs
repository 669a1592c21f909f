//! Answers for health probes and Prometheus.

use actix_web::HttpResponse;
use actix_web::http::StatusCode;
use actix_web::web::Data;
use muster_api::state::Shared;
use muster_base::metrics;
use muster_cluster::Load;

muster_metrics::declare! {
    Gauge muster_ready(): "1 if this node accepts clients, as /ready reports, else 0.";
}

/// All metrics.
pub(crate) async fn metrics(shared: Data<Shared>) -> HttpResponse {
    // The store is checked now, because an idle store reports nothing by itself.
    if let Some(system) = shared.system() {
        system.storage().is_reachable();
    }
    muster_ready().set(u8::from(shared.is_ready().is_ok()));
    HttpResponse::Ok()
        .content_type("text/plain; version=0.0.4; charset=utf-8")
        .body(metrics::render())
}

/// The liveness probe: whether the event loop runs. If not, the process should be restarted.
pub(crate) async fn live(shared: Data<Shared>) -> HttpResponse {
    respond(liveness(&shared))
}

/// The readiness probe: whether the node accepts clients. A failure is no reason to
/// restart the process.
pub(crate) async fn ready(shared: Data<Shared>) -> HttpResponse {
    respond(readiness(&shared))
}

/// The status and text of `/live`.
pub(super) fn liveness(shared: &Shared) -> (u16, String) {
    if shared.is_live() {
        (200, "live\n".to_owned())
    } else {
        (503, "the event loop hangs\n".to_owned())
    }
}

/// The status and text of `/ready`. An overloaded node stays ready, because its clients would
/// overload the other nodes.
pub(super) fn readiness(shared: &Shared) -> (u16, String) {
    match shared.is_ready() {
        Ok(()) => (
            200,
            ready_text(
                shared
                    .system()
                    .map(|system| system.load())
                    .unwrap_or_default(),
            ),
        ),
        Err(why) => (503, format!("not ready: {why}\n")),
    }
}

fn ready_text(load: Load) -> String {
    if load.is_overloaded() {
        format!("ready, but overloaded: the load is {:.1}\n", load.level())
    } else {
        "ready\n".to_owned()
    }
}

fn respond((status, body): (u16, String)) -> HttpResponse {
    let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    HttpResponse::build(status).body(body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answer_of_a_ready_node_names_an_overload() {
        let busy = Load {
            utilization_percent: 100,
            delay_millis: 200,
            ..Load::default()
        };
        assert_eq!(ready_text(busy), "ready\n");
        let storm = Load {
            admission_wait_millis: 2_500,
            ..busy
        };
        assert_eq!(
            ready_text(storm),
            "ready, but overloaded: the load is 3.5\n"
        );
    }
}
