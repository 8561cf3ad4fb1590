//! Deprecated aliases for the API's legacy names (as of commit c9ff9eb).

use std::time::Duration;

use crate::{Builder, Diagnostic, Error, HealthReport, Options, Problem, Redlatch, Severity};

macro_rules! renamed {
    ($($old:ident = $new:ident,)*) => { $(
        #[doc = concat!("Another name of [`", stringify!($new), "`](crate::", stringify!($new), ").")]
        #[deprecated(note = "use the type that it stands for")]
        pub type $old = crate::$new;
    )* };
}

renamed! {
    AcquireError = Error,
    AdoptError = Error,
    BuildError = Error,
    ExtendError = Error,
    ReleaseError = Error,
    UsingError = Error,
    InvalidRequest = InvalidInput,
    Examination = HealthReport,
    NodeExamination = NodeHealth,
    Finding = Diagnostic,
    Weight = Severity,
    Aspect = Property,
    NodeSighting = NodeInspection,
}

#[doc(hidden)]
impl Builder {
    #[deprecated(note = "use `on_diagnostic`")]
    pub fn on_finding(self, listener: impl Fn(&Diagnostic) + Send + Sync + 'static) -> Self {
        self.on_diagnostic(listener)
    }
}

#[doc(hidden)]
impl Redlatch {
    #[deprecated(note = "use `SHUTDOWN_TIMEOUT`")]
    pub const SHUTDOWN_MAX: Duration = Self::SHUTDOWN_TIMEOUT;

    #[deprecated(note = "use `check_health`")]
    pub async fn examine(&self, options: impl Into<Options>) -> Result<HealthReport, Error> {
        self.check_health(options).await
    }
}

#[doc(hidden)]
impl crate::blocking::Redlatch {
    #[deprecated(note = "use `check_health`")]
    pub fn examine(&self, options: impl Into<Options>) -> Result<HealthReport, Error> {
        self.check_health(options)
    }
}

#[doc(hidden)]
impl Problem {
    #[deprecated(note = "use `hint`")]
    pub fn remedy(&self) -> String {
        self.hint()
    }

    #[deprecated(note = "use `severity`")]
    pub fn weight(&self) -> Severity {
        self.severity()
    }
}
