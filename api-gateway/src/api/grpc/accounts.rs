//! Implements the gRPC service `pinfold.api.v1.Accounts`.

use std::sync::Arc;

use pinfold_common::{Code, Error};
use pinfold_proto::api::accounts_server;
use pinfold_proto::{api, types};
use tonic::{Request, Response, Status};

use super::user_of;
use crate::auth::AccessControl;
use crate::operations::Operations;

pub struct AccountsApi(pub Operations, pub Arc<AccessControl>);

#[tonic::async_trait]
impl accounts_server::Accounts for AccountsApi {
    async fn list_users(
        &self,
        request: Request<api::ListUsersRequest>,
    ) -> Result<Response<api::ListUsersReply>, Status> {
        let user = user_of(&request)?;
        let users = self.0.users(&user)?.into_iter();
        let removed = self.0.removed_users(&user)?.into_iter();
        let info = |types::User { name, role, created, quota_bytes, max_pins, suspended, default_privacy, .. }| {
            api::UserInfo { default_privacy, suspended, quota_bytes, max_pins, name, role, created }
        };
        Ok(Response::new(api::ListUsersReply {
            users: users.map(info).collect(),
            removed: removed.map(info).collect(),
        }))
    }

    async fn add_user(&self, request: Request<api::AddUserRequest>) -> Result<Response<api::AddUserReply>, Status> {
        let user = user_of(&request)?;
        let role = self.0.add_user(&user, request.into_inner()).await?;
        Ok(Response::new(api::AddUserReply { role: role.into() }))
    }

    async fn set_password(
        &self,
        request: Request<api::SetPasswordRequest>,
    ) -> Result<Response<api::SetPasswordReply>, Status> {
        let user = user_of(&request)?;
        let api::SetPasswordRequest { name, password } = request.into_inner();
        self.0.set_password(&user, name, password).await?;
        Ok(Response::new(api::SetPasswordReply {}))
    }

    async fn set_limits(&self, request: Request<types::LimitsChange>) -> Result<Response<api::SetLimitsReply>, Status> {
        self.0.set_limits(&user_of(&request)?, request.into_inner()).await?;
        Ok(Response::new(api::SetLimitsReply {}))
    }

    async fn set_access(&self, request: Request<types::AccessChange>) -> Result<Response<api::SetAccessReply>, Status> {
        self.0.set_access(&user_of(&request)?, request.into_inner()).await?;
        Ok(Response::new(api::SetAccessReply {}))
    }

    async fn remove_user(
        &self,
        request: Request<api::RemoveUserRequest>,
    ) -> Result<Response<api::RemoveUserReply>, Status> {
        let user = user_of(&request)?;
        self.0.remove_user(&user, request.into_inner().name).await?;
        Ok(Response::new(api::RemoveUserReply {}))
    }

    async fn list_tokens(
        &self,
        request: Request<api::ListTokensRequest>,
    ) -> Result<Response<api::ListTokensReply>, Status> {
        let tokens = self.0.tokens(&user_of(&request)?)?.into_iter().map(|token| api::TokenInfo {
            id: token.id,
            name: token.name,
            owner: token.owner,
            role: token.role,
            created: token.created,
            expire_at_seconds: token.expire_at_seconds,
            names: token.names,
        });
        Ok(Response::new(api::ListTokensReply { tokens: tokens.collect() }))
    }

    async fn create_token(
        &self,
        request: Request<api::CreateTokenRequest>,
    ) -> Result<Response<api::CreateTokenReply>, Status> {
        let user = user_of(&request)?;
        let api::CreateTokenRequest { name, role, expire_at_seconds, owner, names } = request.into_inner();
        let token =
            types::Token { name, role, expire_at_seconds, owner, names: names.clone(), ..types::Token::default() };
        let created = self.0.create_token(&user, token).await?;
        Ok(Response::new(api::CreateTokenReply { id: created.id.clone(), secret: created.text(), names }))
    }

    async fn create_session(
        &self,
        request: Request<api::CreateSessionRequest>,
    ) -> Result<Response<api::CreateSessionReply>, Status> {
        let user = user_of(&request)?;
        self.0.prepare_sessions(&user).await?;
        let token = self.1.credentials.session_token(&user)?;
        let token = token.ok_or_else(|| Error::new(Code::Unauthenticated, "the cluster has no users"))?;
        Ok(Response::new(api::CreateSessionReply { token }))
    }

    async fn revoke_token(
        &self,
        request: Request<api::RevokeTokenRequest>,
    ) -> Result<Response<api::RevokeTokenReply>, Status> {
        let user = user_of(&request)?;
        self.0.revoke_token(&user, request.into_inner().id).await?;
        Ok(Response::new(api::RevokeTokenReply {}))
    }
}
