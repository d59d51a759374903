//! A macro for gRPC methods that pass their request to the engine and return its response
//! unchanged.

/// Implements methods of a service. Each calls the engine's method of the same name on behalf of the
/// client and converts its error. For an `impl` with `#[tonic::async_trait]`.
macro_rules! forward {
    ($($method:ident($request:ty) -> $response:ty;)+) => {$(
        // The signature that `async_trait` generates. It does not convert the output of macros.
        fn $method<'life0, 'async_trait>(
            &'life0 self,
            request: ::tonic::Request<$request>,
        ) -> ::std::pin::Pin<
            Box<
                dyn Future<Output = Result<::tonic::Response<$response>, ::tonic::Status>>
                    + Send
                    + 'async_trait,
            >,
        >
        where
            'life0: 'async_trait,
            Self: 'async_trait,
        {
            Box::pin(async move {
                let engine = $crate::api::services::caller::acting_for(&self.engine, &request).await;
                let response = engine.$method(request.into_inner()).await;
                response.map(::tonic::Response::new).map_err($crate::api::status::status)
            })
        }
    )+};
}

pub(super) use forward;
