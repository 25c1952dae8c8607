//! Runs the programs that are installed with a PostgreSQL server.

use baton_agent_host::{
    action::ActionContext,
    secrets::Secret,
    system::program::{OutputCaptureMode, ProgramOutput, ProgramSpec},
};
use baton_model::outcome::Fault;

use crate::postmaster::LocalPgServer;

/// Runs a PostgreSQL program of the server's version as the server's OS user. Pass secrets in the environment, which
/// process listings do not show.
pub async fn run_pg_program(
    server: &LocalPgServer,
    arguments: Vec<String>,
    environment: Vec<(String, Secret)>,
    context: &ActionContext,
) -> Result<String, Fault> {
    let name = arguments.first().cloned().unwrap_or_default();
    successful_output(&name, &run_pg_program_to_exit(server, arguments, environment, context).await?)
}

/// Like [`run_pg_program`], but a failure of the program is not an error.
pub async fn run_pg_program_to_exit(
    server: &LocalPgServer,
    mut argv: Vec<String>,
    environment: Vec<(String, Secret)>,
    context: &ActionContext,
) -> Result<ProgramOutput, Fault> {
    if let Some(program) = argv.first_mut() {
        *program = server.program(program)?;
    }
    run_as_owner(server, argv, environment, context).await
}

/// Runs any program as the server's OS user.
pub async fn run_as_owner(
    server: &LocalPgServer,
    argv: Vec<String>,
    environment: Vec<(String, Secret)>,
    context: &ActionContext,
) -> Result<ProgramOutput, Fault> {
    let program = ProgramSpec {
        argv,
        environment,
        user: Some(server.owner.clone()),
        capture: OutputCaptureMode::Response,
        ..ProgramSpec::default()
    };
    program.run(context).await.map_err(|error| error.fault())
}

/// Returns the program's standard output, or an error with its standard error if it failed.
pub fn successful_output(name: &str, exit: &ProgramOutput) -> Result<String, Fault> {
    if exit.is_success() {
        return Ok(String::from_utf8_lossy(&exit.stdout).into_owned());
    }
    let stderr = String::from_utf8_lossy(&exit.stderr).trim().replace('\n', "; ");
    Err(Fault::new(
        btn::PG_PROGRAM_FAILED,
        format!("PostgreSQL program {name} ended with {}: {stderr}", exit.format_status()),
        "Fix the reported problem, then retry the step.",
    ))
}

/// Returns a setting's value in the configuration files. Only PostgreSQL can resolve all their includes.
pub async fn read_configured_value(
    server: &LocalPgServer,
    name: &str,
    context: &ActionContext,
) -> Result<String, Fault> {
    let file = server.configuration();
    let directory = file.as_ref().and_then(|file| file.parent()).unwrap_or(&server.data);
    // Pass the directory in `PGDATA` instead of as an argument. Baton's health probe looks for the data directory in
    // process arguments, so it would otherwise mistake this command for a running server.
    let location = ("PGDATA".to_owned(), Secret::new(directory.display().to_string()));
    let stdout =
        run_pg_program(server, ["postgres", "-C", name].map(str::to_owned).into(), vec![location], context).await?;
    Ok(stdout.trim_end_matches('\n').to_owned())
}

/// Returns the output of `pg_controldata`, in English.
pub async fn run_pg_controldata(server: &LocalPgServer, context: &ActionContext) -> Result<String, Fault> {
    let arguments = vec!["pg_controldata".to_owned(), server.data.display().to_string()];
    run_pg_program(server, arguments, vec![("LC_ALL".to_owned(), Secret::new("C".to_owned()))], context).await
}
