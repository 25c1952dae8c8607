//! Tests deferred values: they are evaluated when their step starts, and values known earlier are not evaluated twice.

use super::*;

const STEPS: &str = "runbook: move
inputs:
  pw: { type: string }
steps:
  - name: Look
    on: pom
    sql.query: { connection: main, sql: 'select 1 as n' }
    register: found
  - name: 'Write ${found.app1.rows[0].n} for ${input.pw}'
    on: pom
    sql.exec: { connection: main, statements: [{ sql: 'select $1', params: ['${found.app1.rows[0].n}'] }] }
  - name: 'For ${input.pw}'
    confirm: 'Is ${input.pw} right?'
  - confirm: 'The lag is ${found.app1.rows[0].n}. Go on?'
";

#[test]
fn value_substituted_during_planning_is_not_evaluated_again() {
    let connections = "connections:\n  main: { host: db, database: pom, user: pom, password: '${input.pw}' }\n";
    let group =
        parse_group("pom.yaml", &format!("{GROUP}{connections}")).unwrap_or_else(|faults| panic!("{faults:#?}"));
    let inputs = BTreeMap::from([("pw".to_owned(), "${secret('other')}".to_owned())]);
    let planned = plan(&group, &test_runbook(STEPS), &group_state(), &PlanRequest { inputs, ..request() });
    let planned = planned.unwrap_or_else(|fault| panic!("{fault}"));
    let steps: Vec<_> = planned.steps().collect();
    let password = |step: usize| {
        let StepOperation::Act { tasks } = &steps[step].work else { panic!("an action") };
        (tasks[0].deferred, tasks[0].params["connection"]["password"].clone())
    };
    assert_eq!(password(0), (false, json!("${secret('other')}")));
    // The `$` stays escaped as `$$`, because this step's parameters are rendered a second time when the step starts.
    assert_eq!(password(1), (true, json!("$${secret('other')}")));
    let asked = |step: usize| match &steps[step].work {
        StepOperation::Confirm { text } => text.as_str(),
        other => panic!("{other:?}"),
    };
    assert_eq!((steps[2].name.as_str(), asked(2)), ("For $${secret('other')}", "Is $${secret('other')} right?"));
    assert_eq!(asked(3), "The lag is ${found.app1.rows[0].n}. Go on?");
}
