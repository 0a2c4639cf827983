//! The calls that an older manager serves only as methods of the released service `Outlook`.

use goat_proto::v1::monitoring_client::MonitoringClient;
use goat_proto::v1::outlook_client::OutlookClient;
use goat_proto::v1::predictions_client::PredictionsClient;
use goat_proto::v1::{ManagerProgress, WatchManagerRequest, WebhookRequest, WebhookStatus, WhatIfReply, WhatIfRequest};
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status, Streaming};

use super::{Client, WebhooksClient, build_request};
use crate::exit::Failure;

impl Client {
    pub async fn what_if(&self, request: WhatIfRequest) -> Result<WhatIfReply, Failure> {
        let ask = async |channel: Channel, left| {
            let request = || build_request(request.clone(), Some(left));
            match PredictionsClient::new(channel.clone()).what_if(request()).await {
                Err(status) if is_unknown(&status) => OutlookClient::new(channel).what_if(request()).await,
                answer => answer,
            }
        };
        self.try_managers(self.timeout, ask).await
    }

    /// Calls a method of `Webhooks`.
    pub async fn webhook<R: Clone + Into<WebhookRequest>>(
        &self,
        request: R,
        call: impl AsyncFn(&mut WebhooksClient<Channel>, Request<R>) -> Result<Response<WebhookStatus>, Status>,
    ) -> Result<WebhookStatus, Failure> {
        let ask = async |channel: Channel, left| match call(
            &mut WebhooksClient::new(channel.clone()),
            build_request(request.clone(), Some(left)),
        )
        .await
        {
            Err(status) if is_unknown(&status) => {
                let released: WebhookRequest = request.clone().into();
                OutlookClient::new(channel).change_webhook(build_request(released, Some(left))).await
            }
            answer => answer,
        };
        self.try_managers(self.timeout, ask).await
    }

    /// Opens the stream of a manager's progress, on a new connection: the previous one may be the reason why a stream has ended.
    pub async fn watch_manager(&self) -> Result<Streaming<ManagerProgress>, Failure> {
        self.channels.borrow_mut().fill(None);
        let request = WatchManagerRequest {};
        let open = async |channel: Channel, _| match MonitoringClient::new(channel.clone()).watch_manager(request).await
        {
            Err(status) if is_unknown(&status) => OutlookClient::new(channel).watch_manager(request).await,
            answer => answer,
        };
        self.try_managers(self.timeout, open).await
    }
}

fn is_unknown(status: &Status) -> bool {
    status.code() == Code::Unimplemented
}
