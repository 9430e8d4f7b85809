//! The parts of the server that `quorate dev` uses in its own process.

use std::collections::BTreeMap;

use axum::Router;
use quorate_dev::Server;
use tokio::net::TcpListener;

use crate::config::CommandLine;
use crate::listener::browser::Guard;
use crate::listener::{self, Security, Tuning};
use crate::{console, json_gateway, task};

pub(super) const SERVER: Server = Server {
    check_flags,
    serve_console,
    json_to_protobuf: json_gateway::to_protobuf,
    console_style: concat!(
        include_str!("../console/page/theme.css"),
        include_str!("../console/page/controls.css"),
        include_str!("../console/page/views.css"),
    ),
    console_logo: include_str!("../console/page/logo.svg"),
};

fn check_flags(flags: &[String]) -> Result<(), String> {
    match CommandLine::parse(flags, &BTreeMap::new()) {
        Ok(CommandLine::Serve(_)) => Ok(()),
        Ok(_) => Err("with --help or --version, a member would not start".to_owned()),
        Err(error) => Err(error.message),
    }
}

fn serve_console(listener: TcpListener, routes: Router) -> task::Boxed {
    let security = Security::new(None, true, false).guarded_by(Guard::of_playground());
    listener::serve(listener, security, Tuning::default(), console::playground_router(routes))
}
