//! The team console: one [`WebConsole`] for each person, behind a proxy that handles TLS and sign-in.
//!
//! The proxy names the person in a header, which selects that person's own certificate. The coordinators therefore
//! authorize and record each request as they would from the CLI, and no page or plan is shared between people.

use std::{
    collections::BTreeMap,
    fmt, fs, io,
    path::{Path, PathBuf},
    str::FromStr,
    sync::Arc,
};

use axum::{
    Router,
    body::{Body, Bytes},
    extract::{Request, State},
    http::{HeaderMap, HeaderName, StatusCode, Uri, header, request::Parts, uri::Authority},
    response::{IntoResponse, Response},
};
use baton_model::outcome::Fault;
use baton_platform::{ca::CERTIFICATE_FILE, identity::OperatorRole, os::LocalSocketListener, random::RandomSource};
use parking_lot::Mutex;
use tower::Service as _;

use crate::{
    backend::ConsoleBackend,
    console::{WebConsole, set_security_headers},
    page::{PageRenderContext, escape_hidden},
};

/// Takes the place of the secret key in the routes of [`WebConsole`]. Browsers never see it.
const ROUTE_PREFIX: &str = "/team";

/// The address at which people open the console, in the form of a browser's `Origin` header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsoleOrigin(String);

impl FromStr for ConsoleOrigin {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let invalid = "expected a URL without a path, such as https://baton.example.org";
        let uri: Uri = text.to_ascii_lowercase().parse().map_err(|_| invalid)?;
        let (scheme, default_port) = match uri.scheme_str() {
            Some("https") => ("https", ":443"),
            Some("http") => ("http", ":80"),
            _ => return Err(invalid),
        };
        let is_bare = uri.path() == "/" && uri.query().is_none() && !text.contains(['@', '#']);
        let has_valid_port = |own: &&Authority| own.as_str() == own.host() || own.port_u16().is_some();
        let host = uri.authority().filter(|_| is_bare).filter(has_valid_port).ok_or(invalid)?.as_str();
        Ok(Self(format!("{scheme}://{}", host.strip_suffix(default_port).unwrap_or(host))))
    }
}

impl fmt::Display for ConsoleOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The header in which the proxy names the person.
pub type UserHeader = HeaderName;

/// Connects to the coordinators with the certificate in an identity directory.
pub type ConnectAs = Box<dyn Fn(&Path) -> Result<(Arc<dyn ConsoleBackend>, PageRenderContext), Fault> + Send + Sync>;

pub struct TeamConsoleOptions {
    /// Holds an identity directory for each person, named as the proxy names them.
    pub people: PathBuf,
    pub origin: ConsoleOrigin,
    pub user_header: UserHeader,
    pub connect: ConnectAs,
    pub random: RandomSource,
}

pub struct TeamConsole {
    options: TeamConsoleOptions,
    /// Each person's console, with the certificate that it was created for.
    consoles: Mutex<BTreeMap<PathBuf, (Vec<u8>, Router)>>,
}

impl TeamConsole {
    pub fn router(options: TeamConsoleOptions) -> Router {
        Router::new().fallback(handle).with_state(Arc::new(Self { options, consoles: Mutex::default() }))
    }

    pub async fn serve(options: TeamConsoleOptions, listener: LocalSocketListener) -> io::Result<()> {
        axum::serve(listener, Self::router(options)).await
    }

    /// Reads the directory at every request, so that adding, changing or removing a person takes effect at once.
    fn console_for(&self, headers: &HeaderMap) -> Result<Router, Fault> {
        let directory = self.find_identity(headers)?;
        let certificate = fs::read(directory.join(CERTIFICATE_FILE)).map_err(|error| unreadable(&directory, &error))?;
        let mut consoles = self.consoles.lock();
        if let Some((_, console)) = consoles.get(&directory).filter(|(known, _)| *known == certificate) {
            return Ok(console.clone());
        }
        let (backend, context) = (self.options.connect)(&directory)?;
        if context.role == OperatorRole::Admin {
            let message =
                format!("the certificate of {} has the admin role, which a team console refuses.", context.user);
            return Err(Fault::new(btn::UNKNOWN_PERSON, message, "Replace it with one that has the approver role."));
        }
        let console = WebConsole::for_team(backend, self.options.random.fork(), context, &self.options.origin).router();
        consoles.insert(directory, (certificate, console.clone()));
        Ok(console)
    }

    /// The header's value is only compared with the names in the directory, and never used as a path.
    fn find_identity(&self, headers: &HeaderMap) -> Result<PathBuf, Fault> {
        let TeamConsoleOptions { people, user_header, .. } = &self.options;
        let [name] = Vec::from_iter(headers.get_all(user_header))[..] else {
            let message = format!("the request does not have exactly one {user_header} header.");
            return Err(Fault::new(btn::UNKNOWN_PERSON, message, "Open the console through its sign-in proxy."));
        };
        let name = String::from_utf8_lossy(name.as_bytes());
        for entry in fs::read_dir(people).map_err(|error| unreadable(people, &error))? {
            let entry = entry.map_err(|error| unreadable(people, &error))?;
            if entry.file_name().eq_ignore_ascii_case(&*name) {
                return Ok(entry.path());
            }
        }
        let message = format!("the console has no certificate for {name:?}.");
        Err(Fault::new(btn::UNKNOWN_PERSON, message, "Ask a Baton admin to issue one."))
    }

    fn check_host(&self, headers: &HeaderMap) -> Result<(), Fault> {
        let host = headers.get(header::HOST).map(|host| String::from_utf8_lossy(host.as_bytes())).unwrap_or_default();
        let origin = &self.options.origin;
        if origin
            .0
            .split_once("://")
            .is_some_and(|(scheme, _)| format!("{scheme}://{host}").parse().as_ref() == Ok(origin))
        {
            return Ok(());
        }
        let message = format!("the console is served at {origin}, but the Host header is {host:?}.");
        Err(Fault::new(
            btn::UNEXPECTED_HOST_NAME,
            message,
            "Use that address, and let the proxy pass on the Host header.",
        ))
    }
}

fn unreadable(path: &Path, error: &io::Error) -> Fault {
    let message = format!("cannot read {}: {error}.", path.display());
    Fault::new(btn::UNKNOWN_PERSON, message, "Ask a Baton admin to check the directory and its owner.")
}

fn refuse(status: StatusCode, fault: &Fault) -> Response {
    let mut response = (status, escape_hidden(&fault.to_string())).into_response();
    set_security_headers(response.headers_mut());
    response
}

/// Reads the body even of a refused request. Otherwise the connection may close while the proxy still sends it, and the
/// proxy reports 502 instead of the refusal.
async fn handle(State(team): State<Arc<TeamConsole>>, head: Parts, body: Bytes) -> Response {
    let mut request = Request::from_parts(head, Body::from(body));
    if let Err(fault) = team.check_host(request.headers()) {
        return refuse(StatusCode::MISDIRECTED_REQUEST, &fault);
    }
    let mut console = match team.console_for(request.headers()) {
        Ok(console) => console,
        Err(fault) => return refuse(StatusCode::FORBIDDEN, &fault),
    };
    let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
    let Ok(uri) = format!("{ROUTE_PREFIX}{path}").parse() else { return StatusCode::URI_TOO_LONG.into_response() };
    *request.uri_mut() = uri;
    console.call(request).await.into_response()
}
