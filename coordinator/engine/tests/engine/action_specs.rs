//! Pins what the engine reads from the specs of released actions. If that changed, coordinators of different versions
//! would compute different states. Gate a correction in the engine with a feature level instead.

use std::{fs, path::Path};

use baton_engine::level::FeatureLevel;
use baton_model::action::{ActionSpec, Capability, SPECS};

const READ_BY_ENGINE: [Capability; 15] = [
    Capability::ConcernsStandby,
    Capability::ConnectsToDatabase,
    Capability::Follows,
    Capability::PromotesWithProof,
    Capability::RestoresFiles,
    Capability::RoutesClients,
    Capability::RunsOnce,
    Capability::RunsProgram,
    Capability::StartsServer,
    Capability::StartsService,
    // Read only from level 9.
    Capability::StaysOwed,
    Capability::StopsGroup,
    Capability::StopsServer,
    Capability::StopsService,
    Capability::UsesLocalServer,
];

fn row(spec: &ActionSpec) -> String {
    let mut row = format!("{} level {} {:?} {}", spec.name, spec.level, spec.effect, spec.timeout);
    row.extend(READ_BY_ENGINE.iter().filter(|own| spec.has(**own)).map(|own| format!(" {own:?}")));
    row.extend(spec.replica.map(|operation| format!(" replica:{operation:?}")));
    row.extend(spec.repeatable_with.map(|names| format!(" repeatable:{}", names.join(","))));
    row + if spec.needs_forced_run() { " forced\n" } else { "\n" }
}

#[test]
fn released_actions_keep_the_properties_that_the_engine_reads() {
    let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    let is_closing = std::env::var_os("BATON_CLOSE_LEVEL").is_some();
    let is_released = |level: u32| {
        FeatureLevel(level) <= FeatureLevel::OLDEST_LIVE || golden.join(format!("vocabulary/{level}.txt")).exists()
    };
    let rows = |is_wanted: &dyn Fn(u32) -> bool| -> String {
        let mut rows: Vec<String> = SPECS.iter().filter(|spec| is_wanted(spec.level)).map(row).collect();
        rows.sort();
        rows.concat()
    };
    assert!(SPECS.iter().all(|spec| FeatureLevel(spec.level) <= FeatureLevel::SUPPORTED));
    match is_closing {
        true => fs::write(golden.join("actions/released.txt"), rows(&|_| true)).expect("the file is written"),
        false => {
            assert_eq!(rows(&is_released), fs::read_to_string(golden.join("actions/released.txt")).expect("the file"))
        }
    }
}

#[test]
fn every_capability_that_the_engine_reads_is_pinned() {
    fn check(path: &Path) {
        if path.is_dir() {
            return fs::read_dir(path).expect("a folder").for_each(|entry| check(&entry.expect("an entry").path()));
        }
        for rest in fs::read_to_string(path).expect("source text").split("Capability::").skip(1) {
            let is_pinned = READ_BY_ENGINE.iter().any(|own| rest.starts_with(&format!("{own:?}")));
            assert!(is_pinned, "{}: add Capability::{:.20}… to READ_BY_ENGINE", path.display(), rest);
        }
    }
    check(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"));
}
