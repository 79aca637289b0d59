//! Typed calls between nodes. A call is one type that implements [`Call`], next to its [`Handler`].

use super::{
    context::{ConnectionEvent, FrameHandler, NonMember, PeerCallError},
    encoding::Encoding,
    frame::{PeerHandlerError, TrafficClass},
};
use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::RwLock;
use proto::id::NodeId;
use std::{any::type_name, collections::BTreeMap, sync::Arc};

/// A request to another node. [`Mesh::call`](super::Mesh::call) waits for its response, and
/// [`Mesh::send`](super::Mesh::send) does not.
pub trait Call: Sized + Send + Sync + 'static {
    /// Names the call in frames. Take the next one above the largest in use. Never give the
    /// number of a removed call to another one.
    const NUMBER: u8;
    /// The connection that carries it.
    const CLASS: TrafficClass;
    /// Whether a small call is so short that moving it to another thread would add much to its cost.
    const IS_SHORT: bool = false;
    type Response: Send;
    type Encoding: Encoding<Self> + Encoding<Self::Response>;
}

/// Answers the calls `C` of other nodes. Its futures are boxed, so that a handler is compiled only once, in its
/// own crate.
#[async_trait]
pub trait Handler<C: Call>: Send + Sync + 'static {
    async fn call(&self, from: NodeId, call: C) -> Result<C::Response, PeerHandlerError>;
}

#[async_trait]
impl<C: Call, H: Handler<C>> Handler<C> for Arc<H> {
    async fn call(&self, from: NodeId, call: C) -> Result<C::Response, PeerHandlerError> {
        H::call(self, from, call).await
    }
}

pub(super) fn encode<C: Call>(call: &C) -> Bytes {
    C::Encoding::encode(call)
}

pub(super) fn decode_response<C: Call>(bytes: Bytes) -> Result<C::Response, PeerCallError> {
    Ok(C::Encoding::decode(bytes)?)
}

type ConnectionObserver = Box<dyn Fn(NodeId, ConnectionEvent) + Send + Sync>;
type ErasedHandler =
    Box<dyn Fn(NodeId, Bytes) -> BoxFuture<'static, Result<Bytes, PeerHandlerError>> + Send + Sync>;
type RemoteCheck = Box<dyn Fn(Bytes) -> Result<(), PeerHandlerError> + Send + Sync>;

struct Route {
    call: &'static str,
    is_short: bool,
    handler: ErasedHandler,
}

/// Passes the calls of other nodes to their handlers.
#[derive(Default)]
pub struct Dispatcher {
    routes: RwLock<BTreeMap<u8, Route>>,
    /// The calls that are not only for members, each with the least trusted caller.
    open_calls: RwLock<BTreeMap<u8, NonMember>>,
    remote_checks: RwLock<BTreeMap<u8, RemoteCheck>>,
    observers: RwLock<Vec<(TrafficClass, ConnectionObserver)>>,
}

impl Dispatcher {
    /// Sets or replaces the handler of `C`.
    ///
    /// # Panics
    /// If another registered call has the same number.
    pub fn register<C: Call>(&self, handler: impl Handler<C>) {
        let handler = Arc::new(handler);
        let handler: ErasedHandler = Box::new(move |from, payload| {
            let handler = Arc::clone(&handler);
            Box::pin(async move {
                let response =
                    Handler::<C>::call(&*handler, from, C::Encoding::decode(payload)?).await?;
                Ok(C::Encoding::encode(&response))
            })
        });
        let route = Route { call: type_name::<C>(), is_short: C::IS_SHORT, handler };
        if let Some(replaced) = self.routes.write().insert(C::NUMBER, route) {
            assert_eq!(replaced.call, type_name::<C>(), "two calls have the number {}", C::NUMBER);
        }
    }

    /// Accepts `C` from callers that belong to no cluster. All other calls are only for members.
    pub fn open_to<C: Call>(&self, callers: NonMember) {
        self.open_calls.write().insert(C::NUMBER, callers);
    }

    /// Lets `check` refuse the calls `C` of programs that belong to no cluster and run on another machine.
    pub fn check_remote_calls<C: Call>(
        &self,
        check: impl Fn(&C) -> Result<(), PeerHandlerError> + Send + Sync + 'static,
    ) {
        let check: RemoteCheck = Box::new(move |payload| {
            let call: C = C::Encoding::decode(payload)?;
            check(&call)
        });
        self.remote_checks.write().insert(C::NUMBER, check);
    }

    /// Reports what happens to this node's connections of a class. The observer must not wait.
    pub fn observe_connections(
        &self,
        class: TrafficClass,
        observer: impl Fn(NodeId, ConnectionEvent) + Send + Sync + 'static,
    ) {
        self.observers.write().push((class, Box::new(observer)));
    }

    /// Returns a guard that removes all handlers when it is dropped. Handlers own connections, which own the
    /// dispatcher. Without breaking this cycle, the store would stay in memory until the process ends.
    pub fn clear_on_drop(self: &Arc<Self>) -> impl Send + use<> {
        struct Guard(Arc<Dispatcher>);
        impl Drop for Guard {
            fn drop(&mut self) {
                // The handlers are dropped outside the locks.
                let routes = std::mem::take(&mut *self.0.routes.write());
                let observers = std::mem::take(&mut *self.0.observers.write());
                drop((routes, observers));
            }
        }
        Guard(Arc::clone(self))
    }

    fn start(
        &self,
        from: NodeId,
        method: u8,
        payload: Bytes,
    ) -> Option<BoxFuture<'static, Result<Bytes, PeerHandlerError>>> {
        self.routes.read().get(&method).map(|route| (route.handler)(from, payload))
    }
}

#[async_trait]
impl FrameHandler for Dispatcher {
    async fn message(&self, from: NodeId, method: u8, payload: Bytes) {
        // Senders repeat their messages, so one that arrives before its handler has started is dropped.
        if let Some(handling) = self.start(from, method, payload)
            && let Err(error) = handling.await
        {
            tracing::warn!(%from, method, %error, "a message of another node was dropped");
        }
    }

    async fn call(
        &self,
        from: NodeId,
        method: u8,
        payload: Bytes,
    ) -> Result<Bytes, PeerHandlerError> {
        let unhandled = || {
            PeerHandlerError(format!(
                "the called node is still starting, or runs another release (it has no handler for call {method})"
            ))
        };
        self.start(from, method, payload).ok_or_else(unhandled)?.await
    }

    fn check_remote_call(&self, method: u8, payload: &Bytes) -> Result<(), PeerHandlerError> {
        self.remote_checks.read().get(&method).map_or(Ok(()), |check| check(payload.clone()))
    }

    fn is_short_call(&self, method: u8) -> bool {
        self.routes.read().get(&method).is_some_and(|route| route.is_short)
    }

    fn accepts_non_member(&self, caller: NonMember, method: u8) -> bool {
        let least_trusted = self.open_calls.read().get(&method).copied();
        least_trusted.is_some_and(|least| {
            least == NonMember::Unauthenticated || caller == NonMember::Authenticated
        })
    }

    fn connection_changed(&self, node: NodeId, class: TrafficClass, event: ConnectionEvent) {
        for (_, observer) in self.observers.read().iter().filter(|(observed, _)| *observed == class)
        {
            observer(node, event);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Postcard;
    use serde::{Deserialize, Serialize};

    #[derive(Serialize, Deserialize)]
    struct Double(u32);

    impl Call for Double {
        const NUMBER: u8 = 1;
        const CLASS: TrafficClass = TrafficClass::Request;
        type Response = u32;
        type Encoding = Postcard;
    }

    #[derive(Serialize, Deserialize)]
    struct SameNumber;

    impl Call for SameNumber {
        const NUMBER: u8 = 1;
        const CLASS: TrafficClass = TrafficClass::Request;
        type Response = ();
        type Encoding = Postcard;
    }

    struct Calculator;

    #[async_trait]
    impl Handler<Double> for Calculator {
        async fn call(&self, _: NodeId, Double(number): Double) -> Result<u32, PeerHandlerError> {
            Ok(2 * number)
        }
    }

    #[async_trait]
    impl Handler<SameNumber> for Calculator {
        async fn call(&self, _: NodeId, _: SameNumber) -> Result<(), PeerHandlerError> {
            Ok(())
        }
    }

    #[tokio::test]
    async fn call_is_answered_only_while_its_handler_is_registered() {
        let dispatcher = Arc::new(Dispatcher::default());
        let call = async |payload| {
            FrameHandler::call(&*dispatcher, NodeId(1), Double::NUMBER, payload).await
        };
        assert!(call(encode(&Double(21))).await.unwrap_err().0.contains("still starting"));
        dispatcher.register::<Double>(Calculator);
        assert_eq!(decode_response::<Double>(call(encode(&Double(21))).await.unwrap()), Ok(42));
        assert!(call(encode(&SameNumber)).await.unwrap_err().0.contains("malformed"));
        drop(dispatcher.clear_on_drop());
        assert!(call(encode(&Double(21))).await.is_err());
    }

    #[test]
    #[should_panic(expected = "two calls have the number 1")]
    fn two_calls_cannot_share_a_number() {
        let dispatcher = Dispatcher::default();
        dispatcher.register::<Double>(Calculator);
        dispatcher.register::<SameNumber>(Calculator);
    }

    #[test]
    fn call_is_only_for_members_unless_it_was_opened() {
        let dispatcher = Dispatcher::default();
        dispatcher.register::<Double>(Calculator);
        let accepted = || {
            [NonMember::Authenticated, NonMember::Unauthenticated]
                .map(|caller| dispatcher.accepts_non_member(caller, Double::NUMBER))
        };
        assert_eq!(accepted(), [false, false]);
        dispatcher.open_to::<Double>(NonMember::Authenticated);
        assert_eq!(accepted(), [true, false]);
        dispatcher.open_to::<Double>(NonMember::Unauthenticated);
        assert_eq!(accepted(), [true, true]);
    }
}
