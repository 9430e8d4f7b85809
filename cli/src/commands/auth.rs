//! `auth enable`, `disable` and `status`.

use quorate_api::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthStatusRequest, AuthUserGrantRoleRequest,
};

use crate::failure::Result;
use crate::line::Context;
use crate::print::write_stdout;

const NO_ROOT_ROLE: &str = "etcdserver: root user does not have root role";

/// `auth enable`. If the user root lacks the role root, creates and grants that role first.
pub(super) async fn enable(context: &Context) -> Result<()> {
    context.no_arguments("auth enable command does not accept any arguments")?;
    let client = context.client()?;
    let mut answer = client.auth_enable(AuthEnableRequest {}).await;
    if answer.as_ref().is_err_and(|status| status.message() == NO_ROOT_ROLE) {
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
