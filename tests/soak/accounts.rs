//! Adds users and tokens to the tested cluster.

use ctl::client::{Client, Failure, Outcome};
use pinfold_common::Code;
use pinfold_proto::api;
use pinfold_proto::types::Role;
use pinfold_tests::cluster::TIMEOUT;

use crate::access::{Access, Login};
use crate::attempts::{SoakError, eventually};
use crate::cluster::Cluster;

/// Creates an administrator with a token. All clients then log in with this token.
pub async fn add_administrator(cluster: &Cluster) -> Result<(), SoakError> {
    let (user, password) =
        (format!("operator-{:08x}", rand::random::<u32>()), format!("{:032x}", rand::random::<u128>()));
    let request = api::AddUserRequest {
        name: user.clone(),
        role: Role::Admin.into(),
        password: password.clone(),
        give_back: false,
    };
    cluster.ask("add a user", |client| add_user(client, request.clone())).await?;
    let access = Access { user, login: Some(Login::Password(password)), ..cluster.access() };
    let peer = cluster.steady();
    // A peer may need some seconds until it knows the new user.
    let token = eventually(TIMEOUT, || async {
        let client = access.connect(&peer.peer.api).await?;
        let request = api::CreateTokenRequest {
            name: "soak".to_owned(),
            role: Role::Admin.into(),
            ..api::CreateTokenRequest::default()
        };
        Ok(client.accounts().create_token(request).await?.into_inner().secret)
    })
    .await?;
    cluster.set_access(Access { login: Some(Login::Token(token)), ..access });
    Ok(())
}

async fn add_user(client: Client, request: api::AddUserRequest) -> Outcome {
    match client.accounts().add_user(request).await.map_err(Failure::from) {
        // An earlier attempt has added the user, but its answer was lost.
        Err(Failure::Api(error)) if error.code == Code::Rejected => Ok(()),
        outcome => outcome.map(drop),
    }
}
