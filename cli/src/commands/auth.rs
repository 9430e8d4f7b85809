//! `auth enable`, `disable` and `status`.

use quorate_api::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthStatusRequest, AuthUserGrantRoleRequest,
};
use quorate_core::error::Error;
use quorate_member::status::Reason;

use crate::failure::Result;
use crate::line::Context;
use crate::print::write_stdout;

/// `auth enable`. If the user root lacks the role root, creates and grants that role first.
pub(super) async fn enable(context: &Context) -> Result<()> {
    context.no_arguments("auth enable command does not accept any arguments")?;
    let client = context.client()?;
    let mut answer = client.auth_enable(AuthEnableRequest {}).await;
    if answer.as_ref().is_err_and(|status| Reason::of(status.message()) == Error::RootRoleNotExist) {
        client.role_add(AuthRoleAddRequest { name: "root".into() }).await?;
        client.user_grant_role(AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() }).await?;
        answer = client.auth_enable(AuthEnableRequest {}).await;
    }
    answer?;
    write_stdout(b"Authentication Enabled\n")
}

/// `auth disable`.
pub(super) async fn disable(context: &Context) -> Result<()> {
    context.no_arguments("auth disable command does not accept any arguments")?;
    context.client()?.auth_disable(AuthDisableRequest {}).await?;
    write_stdout(b"Authentication Disabled\n")
}

/// `auth status`.
pub(super) async fn status(context: &Context) -> Result<()> {
    context.no_arguments("auth status command does not accept any arguments")?;
    let response = context.client()?.auth_status(AuthStatusRequest {}).await?;
    context.printer.show(&response)
}
