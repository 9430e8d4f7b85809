//! The web console: a page that is embedded in the binary.
//!
//! The page calls the JSON gateway and `/metrics` with the user's own login, so this module serves no cluster data
//! apart from the members' client URLs and, after a login, the archive's policy. The page's source is in
//! `console/page`, and `ci/console/run.sh` tests it.

mod compute;
mod decode;
mod doctor;
mod draft;
mod files;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::middleware::map_response;
use axum::response::Response;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, ready};
use quorate_doctor::archive::Policy;
use quorate_member::status::Status;
use tokio::net::TcpListener;

use crate::config::MemoryBudget;
use crate::grpc::{Caller, Resources, Server};
use crate::listener::browser::{self, ClientUrls, Guard};
use crate::listener::{self, Routes, Security, Tuning, fallback, not_found};
use crate::task;

/// The console's style sheets, for other pages in its design.
pub const STYLE: &str = concat!(
    include_str!("console/page/theme.css"),
    include_str!("console/page/controls.css"),
    include_str!("console/page/views.css"),
);
/// The console's logo, as SVG.
pub const LOGO: &str = include_str!("console/page/logo.svg");

/// The future of [`doctor::policy`].
type PolicyRead = BoxFuture<'static, Result<Policy, Status>>;

/// Describes the server that serves the console.
struct Site {
    /// Whether the server has the playground and the relay of `quorate dev`.
    has_playground: bool,
    client_urls: ClientUrls,
    resources: Resources,
    /// Reads the archive's policy as the given user. It fails if that user must log in first.
    policy: Box<dyn Fn(Caller) -> PolicyRead + Send + Sync>,
}

impl Site {
    /// Returns the origins of the members' client URLs. The page may call them, and their pages may call this server.
    fn member_origins(&self) -> Vec<String> {
        browser::origins(&(self.client_urls)())
    }

    /// Adds the page to `router`.
    fn serve(self: &Arc<Self>, router: Router) -> Router {
        router
            .merge(files::routes(self))
            .merge(decode::route(self))
            .merge(draft::route(self))
            .merge(doctor::route(self))
    }
}

/// Adds the console to the routes of a member's client port. (`--enable-console`)
pub(crate) fn member_routes(routes: Routes, server: &Arc<Server>, client_urls: ClientUrls) -> Routes {
    let resources = server.resources.clone();
    let reader = Arc::clone(server);
    let policy = Box::new(move |caller| {
        let server = Arc::clone(&reader);
        async move { doctor::policy(&server, &caller).await }.boxed()
    });
    let site = Arc::new(Site { has_playground: false, client_urls, resources, policy });
    Routes { http2: site.serve(routes.http2), http1: site.serve(routes.http1) }
}

/// Serves the console with `routes`, which are the playground and the relay of `quorate dev`. It protects both from other
/// web sites.
pub fn serve_playground(listener: TcpListener, routes: Router) -> task::Boxed {
    let security = Security::new(None, true, false).guarded_by(Guard::of_playground());
    listener::serve(listener, security, Tuning::default(), playground_router(routes))
}

fn playground_router(routes: Router) -> Router {
    let site = Arc::new(Site {
        has_playground: true,
        client_urls: Arc::new(Vec::new),
        resources: Resources::new(MemoryBudget::default().bytes()),
        policy: Box::new(no_policy),
    });
    let to_page = async |request: Request| fallback::redirect_to(request.method(), files::PREFIX);
    let restrict = async |response: Response| files::restrict(response, &[]);
    site.serve(routes.route("/", fallback::get(to_page)).fallback(not_found)).layer(map_response(restrict))
}

/// The parent of `quorate dev` is not a member, so it cannot read the policy.
fn no_policy(_: Caller) -> PolicyRead {
    ready(Ok(Policy::Unknown("the console of quorate dev cannot read them".to_owned()))).boxed()
}
