//! Copies the product's log messages into the trace, labelled with the process that wrote them.

use std::fmt::{Debug, Write as _};

use tracing::{
    Event, Level, Subscriber,
    field::{Field, Visit},
};
use tracing_subscriber::{Layer, layer::Context, prelude::*};

use crate::{incarnation, trace::SimulationTrace};

struct TraceLogLayer(SimulationTrace);

/// Installs a global subscriber. This is slow, so it is done only when the full trace is printed.
pub fn install(trace: &SimulationTrace) {
    let layer = TraceLogLayer(trace.clone()).with_filter(tracing_subscriber::filter::filter_fn(|metadata| {
        *metadata.level() <= Level::INFO && metadata.target().starts_with("baton")
    }));
    // Ignore the result. The call fails only if a tracing subscriber is already installed, and none is at this point.
    let _ = tracing_subscriber::registry().with(layer).try_init();
}

impl<S: Subscriber> Layer<S> for TraceLogLayer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let Some(life) = incarnation::current().filter(|life| !life.is_dead()) else { return };
        let mut fields = LogFieldVisitor::default();
        event.record(&mut fields);
        self.0.record(&life.name, format!("  {} {}{}", event.metadata().level(), fields.message, fields.fields));
    }
}

#[derive(Default)]
struct LogFieldVisitor {
    message: String,
    fields: String,
}

impl Visit for LogFieldVisitor {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        let written = match field.name() {
            "message" => write!(self.message, "{value:?}"),
            name => write!(self.fields, " {name}={value:?}"),
        };
        written.expect("writing to a String cannot fail");
    }
}
