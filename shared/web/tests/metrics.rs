//! Checks metrics output against the Prometheus text format.

#[path = "metrics/format.rs"]
mod format;

use baton_web::metrics::{DurationHistogram, MetricDefinition, MetricsWriter, ProcessMetrics};

const HEALTHY: MetricDefinition<2> = MetricDefinition::gauge("baton_healthy", ["group", "component"], "1 where it is.");
const NOTHING: MetricDefinition<1> = MetricDefinition::counter("baton_nothing_total", ["group"], "Has no series.");
const ENTRIES: MetricDefinition<0> = MetricDefinition::counter("baton_entries_total", [], "Entries.");

#[test]
fn metrics_with_special_label_characters_are_valid_prometheus_text() {
    let mut page = MetricsWriter::default();
    let odd = "a \"quoted\" \\ name,\nwith {everything=\"\"} in it";
    page.write_series(&HEALTHY, [(["shop", odd], 1.0), (["shop", ""], 0.0)]);
    page.write_series(&NOTHING, []);
    page.write_value(&ENTRIES, Some(12_345_678_901.0));
    let within = vec![(0.001, 3), (0.25, 5)];
    page.write_histogram(
        "baton_sync_duration_seconds",
        "How long.",
        &DurationHistogram { buckets: within, count: 6, seconds: 1.5 },
    );
    let mut process_page = MetricsWriter::default();
    ProcessMetrics::new(1_800_000_000_250).write_metrics(&mut process_page, "baton://agent/db1", 1_900_000_000);
    page.append(&process_page.into_text());
    let text = page.into_text();
    let series = format::series(&text);
    let wanted = [
        (r#"baton_healthy{group="shop",component="a \"quoted\" \\ name,\nwith {everything=\"\"} in it"}"#, 1.0),
        (r#"baton_healthy{group="shop",component=""}"#, 0.0),
        ("baton_entries_total", 12_345_678_901.0),
        (r#"baton_sync_duration_seconds_bucket{le="0.001"}"#, 3.0),
        (r#"baton_sync_duration_seconds_bucket{le="+Inf"}"#, 6.0),
        ("baton_sync_duration_seconds_sum", 1.5),
        (r#"baton_certificate_expiry_timestamp_seconds{identity="baton://agent/db1"}"#, 1_900_000_000.0),
        ("process_start_time_seconds", 1_800_000_000.25),
    ];
    for (name, number) in wanted {
        assert_eq!(series.get(name), Some(&number), "{name} in {text}");
    }
    assert!(!text.contains("baton_nothing"), "{text}");
    for of_process in ["process_resident_memory_bytes", "process_open_fds"] {
        assert!(series[of_process] > 0.0, "{of_process}");
    }
}
