//! Handlers of `/monitor`, `/health/…` and `/ipfs/gc`.

use pinfold_common::Result;
use pinfold_common::formats::json::usage_json;
use pinfold_common::formats::json::{AlertJson, ConnectGraphJson, MetricJson};
use pinfold_doctor::{survival, verdict_json};
use pinfold_proto::types::SurvivalCall;

use super::Call;
use super::respond::{self, Answer};
use crate::cluster::fanout::Scope;

impl Call<'_> {
    pub(super) async fn metric_names(&self) -> Result<Answer> {
        Ok(respond::json(&self.rest.operations.metric_names(&self.user).await?))
    }

    pub(super) async fn metrics(&self, name: &str) -> Result<Answer> {
        let metrics = self.rest.operations.metrics(&self.user, name.to_owned()).await?;
        let metrics: Vec<MetricJson> = metrics.iter().map(MetricJson::try_from).collect::<Result<_>>()?;
        Ok(respond::json(&metrics))
    }

    pub(super) async fn usage(&self) -> Result<Answer> {
        Ok(respond::json(&usage_json(&self.rest.operations.usage(&self.user).await?)?))
    }

    pub(super) async fn alerts(&self) -> Result<Answer> {
        let alerts = self.rest.operations.alerts(&self.user).await?;
        let alerts: Vec<AlertJson> = alerts.iter().map(AlertJson::try_from).collect::<Result<_>>()?;
        Ok(respond::json(&alerts))
    }

    pub(super) async fn findings(&self) -> Result<Answer> {
        Ok(respond::json(&verdict_json(&self.rest.operations.findings(&self.user).await?)))
    }

    pub(super) async fn survival(&self) -> Result<Answer> {
        let lists = self.query.pairs().filter(|(name, _)| *name == "without");
        let without = lists.flat_map(|(_, names)| names.split(',')).map(str::to_owned).collect();
        let reply = self.rest.operations.survival(&self.user, SurvivalCall { without }).await?;
        Ok(respond::json(&survival::to_json(&reply)))
    }

    pub(super) async fn graph(&self) -> Result<Answer> {
        let graph = self.rest.operations.graph(&self.user).await?;
        Ok(respond::json(&ConnectGraphJson::try_from(&graph)?))
    }

    pub(super) async fn gc(&self) -> Result<Answer> {
        let scope = Scope::of(self.query.is_true("local"));
        Ok(respond::json(&self.rest.operations.collect_garbage(&self.user, scope).await?))
    }
}
