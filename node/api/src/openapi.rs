//! The OpenAPI 3.1 document. It is generated from the list of operations and from the
//! signature of each handler.

use actix_web::web::{Data, Json, Path, Payload, Query, ReqData};
use actix_web::{CustomizeResponder, Either, Handler, HttpRequest};
use serde::de::DeserializeOwned;
use utoipa::openapi::path::{self, Parameter, ParameterBuilder, ParameterIn};
use utoipa::openapi::request_body::RequestBodyBuilder;
use utoipa::openapi::schema::{KnownFormat, ObjectBuilder, SchemaFormat, Type};
use utoipa::openapi::security::{ApiKey, ApiKeyValue, HttpAuthScheme, HttpBuilder, SecurityScheme};
use utoipa::openapi::{
    Components, Content, Ref, RefOr, Required, ResponseBuilder, SecurityRequirement,
};
use utoipa::{IntoParams, OpenApi, PartialSchema, ToSchema};

use super::error::{ApiError, ERRORS, Refusal};
use super::{Operation, WithStatus, cookies, input};

const JSON: &str = "application/json";

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Muster",
        version = "1",
        description = "Administration and messages over HTTP. Any node answers for the whole cluster. With sites, the parameter `site` runs a call at the site of that name. Fields may be added within version 1."
    ),
    servers((url = "/api/v1"))
)]
struct Header;

/// The description of one operation, and the schemas that all operations share.
pub struct Description<'a> {
    operation: path::Operation,
    components: &'a mut Components,
}

impl Description<'_> {
    /// Adds the arguments and the result of a handler.
    pub fn handler<Args: Argument, F: Handler<Args, Output: Response>>(&mut self, _: F) {
        Args::describe(self);
        F::Output::describe(self);
    }

    pub(super) fn parameter(&mut self, parameter: Parameter) {
        self.operation
            .parameters
            .get_or_insert_default()
            .push(RefOr::T(parameter));
    }

    fn request_body(&mut self, media_type: &str, content: Content) {
        let body = RequestBodyBuilder::new()
            .required(Some(Required::True))
            .content(media_type, content);
        self.operation.request_body = Some(RefOr::T(body.build()));
    }

    fn response<T: ToSchema>(&mut self, status: &str, description: &str) {
        let response = ResponseBuilder::new()
            .description(description)
            .content(JSON, self.content::<T>());
        self.operation
            .responses
            .responses
            .insert(status.to_owned(), response.into());
    }

    /// Describes a success that is JSON, or CSV on request.
    pub fn json_or_csv<T: ToSchema>(&mut self) {
        let response = ResponseBuilder::new()
            .description("Success")
            .content(JSON, self.content::<T>());
        let response = response.content("text/csv", Content::new(Some(String::schema())));
        self.operation
            .responses
            .responses
            .insert("200".to_owned(), response.into());
    }

    /// Registers the schemas of a type and of its fields, and returns a reference to them.
    fn content<T: ToSchema>(&mut self) -> Content {
        let mut schemas = vec![(T::name().into_owned(), T::schema())];
        T::schemas(&mut schemas);
        for (name, schema) in schemas {
            let known = self
                .components
                .schemas
                .entry(name.clone())
                .or_insert_with(|| schema.clone());
            debug_assert!(*known == schema, "two types have the name {name}");
        }
        Content::new(Some(Ref::from_schema_name(T::name())))
    }
}

/// An argument of a handler. Those that a client does not supply describe nothing.
pub trait Argument {
    /// Adds the argument to the description of its operation.
    fn describe(_: &mut Description<'_>) {}

    /// Adds the names of the query parameters that the argument reads.
    fn query_names(_: &mut Vec<String>) {}

    /// The field of a refused request that does not fit this argument, and why.
    fn mistake(_: &HttpRequest) -> Option<String> {
        None
    }
}

impl Argument for HttpRequest {}
impl<T> Argument for Data<T> {}
/// A body that a handler reads only to refuse it.
impl<T> Argument for Option<Json<T>> {}
impl<T: Clone> Argument for ReqData<T> {}
// The path of the operation names these parameters.
impl<T> Argument for Path<T> {}

impl<T: IntoParams + DeserializeOwned> Argument for Query<T> {
    fn mistake(request: &HttpRequest) -> Option<String> {
        input::mistake_in_query::<T>(request)
    }

    fn query_names(names: &mut Vec<String>) {
        let parameters = T::into_params(|| Some(ParameterIn::Query));
        names.extend(parameters.into_iter().map(|parameter| parameter.name));
    }

    fn describe(description: &mut Description<'_>) {
        for one in T::into_params(|| Some(ParameterIn::Query)) {
            description.parameter(one);
        }
    }
}

impl<T: ToSchema + DeserializeOwned> Argument for Json<T> {
    fn mistake(request: &HttpRequest) -> Option<String> {
        input::mistake_in_body::<T>(request)
    }

    fn describe(description: &mut Description<'_>) {
        let content = description.content::<T>();
        description.request_body(JSON, content);
    }
}

impl Argument for Payload {
    fn describe(description: &mut Description<'_>) {
        // The handler accepts any media type. Some generators omit operations with `text/plain`.
        let bytes = ObjectBuilder::new()
            .schema_type(Type::String)
            .format(Some(SchemaFormat::KnownFormat(KnownFormat::Binary)));
        description.request_body("application/octet-stream", Content::new(Some(bytes)));
    }
}

macro_rules! tuples {
    ($(($($argument:ident)*))*) => {$(
        impl<$($argument: Argument),*> Argument for ($($argument,)*) {
            fn describe(_description: &mut Description<'_>) {
                $($argument::describe(_description);)*
            }

            fn query_names(_names: &mut Vec<String>) {
                $($argument::query_names(_names);)*
            }

            fn mistake(_request: &HttpRequest) -> Option<String> {
                None$(.or_else(|| $argument::mistake(_request)))*
            }
        }
    )*};
}

tuples!(()(A)(A B)(A B C)(A B C D)(A B C D E)(A B C D E F));

/// The result of a handler.
pub trait Response {
    /// Adds the responses to the description of their operation.
    fn describe(description: &mut Description<'_>);
}

impl<T: ToSchema> Response for Json<T> {
    fn describe(description: &mut Description<'_>) {
        description.response::<T>("200", "Success");
    }
}

impl<T: ToSchema, const STATUS: u16> Response for WithStatus<T, STATUS> {
    fn describe(description: &mut Description<'_>) {
        description.response::<T>(&STATUS.to_string(), "Success");
    }
}

impl<T: Response> Response for CustomizeResponder<T> {
    fn describe(description: &mut Description<'_>) {
        T::describe(description);
    }
}

/// Only another site gets the second response.
impl<T: Response, ForSite> Response for Either<T, ForSite> {
    fn describe(description: &mut Description<'_>) {
        T::describe(description);
    }
}

impl<T: Response> Response for Result<T, ApiError> {
    fn describe(description: &mut Description<'_>) {
        T::describe(description);
        for (status, code, _) in ERRORS {
            let shared = RefOr::Ref(Ref::from_response_name(code));
            description
                .operation
                .responses
                .responses
                .insert(status.to_string(), shared);
        }
        description.response::<Refusal>("default", "Error");
    }
}

/// A parameter whose value is any text.
pub(super) fn text_parameter(name: &str, place: ParameterIn) -> ParameterBuilder {
    ParameterBuilder::new()
        .name(name)
        .parameter_in(place)
        .schema(Some(String::schema()))
}

fn describe(operation: &Operation, components: &mut Components) -> path::Operation {
    let mut description = Description {
        operation: path::Operation::new(),
        components,
    };
    for name in operation
        .path
        .split('/')
        .filter_map(|segment| segment.strip_prefix('{')?.strip_suffix('}'))
    {
        description.parameter(
            text_parameter(name, ParameterIn::Path)
                .required(Required::True)
                .build(),
        );
    }
    (operation.describe)(&mut description);
    // Each requirement of the list is sufficient.
    let scopes = operation.permission.token_scope_names().into_iter();
    let tokens = scopes.map(|scope| SecurityRequirement::new("token", [scope]));
    let cookie =
        (!operation.permission.is_public()).then(|| SecurityRequirement::new("cookie", [""; 0]));
    description.operation.security = Some(tokens.chain(cookie).collect());
    let handler = operation.handler.replace(' ', "");
    description.operation.tags = handler
        .split("::")
        .next()
        .map(|module| vec![module.to_owned()]);
    description.operation.operation_id = Some(handler.replace("::", "_"));
    description.operation.summary = Some(operation.summary.trim().to_owned());
    description.operation
}

/// The OpenAPI document of these operations.
pub fn document(operations: impl Iterator<Item = &'static Operation>) -> utoipa::openapi::OpenApi {
    let mut document = Header::openapi();
    let mut components = Components::new();
    let token = HttpBuilder::new().scheme(HttpAuthScheme::Bearer);
    let token = token.description(Some("An API token")).build();
    components.add_security_scheme("token", SecurityScheme::Http(token));
    let cookie =
        "Set by POST /session; without TLS it lacks __Host-. Changes need the header x-csrf-token";
    let name = format!("__Host-{}", cookies::COOKIE);
    let cookie = ApiKey::Cookie(ApiKeyValue::with_description(name.as_str(), cookie));
    components.add_security_scheme("cookie", SecurityScheme::ApiKey(cookie));
    for (_, code, meaning) in ERRORS {
        let content = Content::new(Some(Ref::from_schema_name(Refusal::name())));
        let response = ResponseBuilder::new()
            .description(format!("`{code}`: {meaning}"))
            .content(JSON, content);
        components
            .responses
            .insert(code.to_owned(), response.into());
    }
    for operation in operations {
        let described = describe(operation, &mut components);
        let method = serde_json::from_value(operation.method.into()).expect("an HTTP method");
        document
            .paths
            .add_path_operation(operation.path, vec![method], described);
    }
    document.components = Some(components);
    document
}
