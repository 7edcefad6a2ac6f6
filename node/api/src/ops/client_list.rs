//! Stores the connections of a virtual IP that another host holds; see [`muster_runners::vip::client_list`].

use std::net::IpAddr;

use muster_auth::api_error::ApiError;
use muster_base::blocking;
use muster_core::id::{NodeId, ServiceName};
use muster_proto::v1;
use muster_runners::vip::client_list::ClientList;

use super::{CallContext, OpResult, Operations};

impl Operations {
    pub(crate) async fn store_client_list(
        &self,
        context: &CallContext,
        request: v1::StoreClientListRequest,
    ) -> OpResult<v1::StoreClientListReply> {
        self.check_sender(context, request.sender.as_ref())?;
        let address = self.held_address(&request).ok_or_else(|| {
            ApiError::Invalid("the sender of the client list does not hold its virtual IP".to_owned())
        })?;
        let list = ClientList::from_bytes(request.connections.into()).ok_or_else(|| {
            ApiError::Invalid(format!("the client list of {address} is malformed or too long"))
        })?;

        if let Some(run_dir) = self.handles.agent.run_dir() {
            let path = ClientList::path(run_dir, address);
            if let Ok(Err(error)) = blocking::run(move || list.write(&path)).await {
                tracing::debug!(%address, "cannot store the client list: {error}");
            }
        }
        Ok(v1::StoreClientListReply {})
    }

    /// The address of the request, if its sender holds it.
    fn held_address(&self, request: &v1::StoreClientListRequest) -> Option<IpAddr> {
        let sender = NodeId(request.sender.as_ref()?.node);
        let service = ServiceName::new(&request.service).ok()?;
        let address = request.address.parse().ok()?;
        self.state().vips_held_by(sender, &service).any(|held| held == address).then_some(address)
    }
}
