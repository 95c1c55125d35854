//! The options of a [`Supervisor`].

use std::time::Duration;

use woodward_engine::spec::{
    self, AutoShutdown, Exhausted, InitialStart, Order, Shutdown, Strategy,
};

use super::{AnyChild, Child, Group, Supervisor, period_in_seconds};

impl Child<Group> {
    /// Creates a supervisor without children.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Builder, Supervisor};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let running = Builder::new(Supervisor::new("site")).start().await?;
    /// assert_eq!(running.status().rows().count(), 1);
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub fn new(id: impl Into<String>) -> Supervisor {
        let flags = spec::Supervisor::default();
        Child::with_kind(id, Group { flags, children: Vec::new() }, Shutdown::Infinity)
    }

    /// Appends a child. Children start in the order in which they are added, and stop in reverse
    /// order.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Service, Supervisor};
    ///
    /// let cameras = Supervisor::new("cameras").child(Service::new("left", ["camerad", "0"]));
    /// let site = Supervisor::new("site").child(Service::new("mount", ["mountd"])).child(cameras);
    /// ```
    pub fn child(mut self, child: impl Into<AnyChild>) -> Supervisor {
        self.kind.children.push(child.into());
        self
    }

    /// Sets which siblings restart when a child exits. The default is [`Strategy::OneForOne`].
    ///
    /// With [`Strategy::SimpleOneForOne`], the supervisor must have exactly one service or task,
    /// which serves as a template. Nothing runs until you call
    /// [`Control::spawn_instance`](crate::embed::Control::spawn_instance).
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Service, Strategy, Supervisor};
    ///
    /// // A crash of the mount also restarts the guider, but not the other way round.
    /// let site = Supervisor::new("site")
    ///     .strategy(Strategy::RestForOne)
    ///     .child(Service::new("mount", ["mountd"]))
    ///     .child(Service::new("guider", ["guiderd"]));
    /// ```
    pub fn strategy(mut self, strategy: Strategy) -> Supervisor {
        self.kind.flags.strategy = strategy;
        self
    }

    /// Sets the order in which the children start and stop. The default is [`Order::Listed`], one
    /// at a time. With [`Order::Dependencies`], they start and stop at the same time, as far as
    /// [`Child::after`] allows.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Supervisor;
    /// use woodward::embed::details::Order;
    ///
    /// // A camera that is slow to cool down does not delay the others.
    /// let cameras = Supervisor::new("cameras").order(Order::Dependencies);
    /// ```
    pub fn order(mut self, order: Order) -> Supervisor {
        self.kind.flags.order = order;
        self
    }

    /// Sets the restart limit. The supervisor gives up after more than `intensity` restarts within
    /// `period`. The default is 1 restart in 5 s.
    ///
    /// `period` is rounded down to whole seconds, with a minimum of 1 s.
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    /// use woodward::embed::Supervisor;
    ///
    /// let site = Supervisor::new("site").intensity(10, Duration::from_secs(60));
    /// ```
    pub fn intensity(mut self, intensity: u32, period: Duration) -> Supervisor {
        self.kind.flags.intensity = intensity;
        self.kind.flags.period = period_in_seconds(period);
        self
    }

    /// Sets whether the supervisor shuts down when its [significant](Child::significant) children
    /// exit normally. The default is [`AutoShutdown::Never`].
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{AutoShutdown, Restart, Service, Supervisor};
    ///
    /// let exposure = |id| Service::new(id, ["true"]).restart(Restart::Transient).significant();
    /// let night = Supervisor::new("night")
    ///     .auto_shutdown(AutoShutdown::AllSignificant)
    ///     .child(exposure("red"))
    ///     .child(exposure("blue"));
    /// ```
    pub fn auto_shutdown(mut self, auto_shutdown: AutoShutdown) -> Supervisor {
        self.kind.flags.auto_shutdown = auto_shutdown;
        self
    }

    /// Sets what happens if a child's first start fails. The default is [`InitialStart::Fail`],
    /// which makes the supervisor's own start fail. Supervisors below this one do not inherit
    /// the setting.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{InitialStart, Supervisor};
    ///
    /// // A failed first start is retried, like a crash.
    /// let site = Supervisor::new("site").initial_start(InitialStart::Retry);
    /// ```
    pub fn initial_start(mut self, initial_start: InitialStart) -> Supervisor {
        self.kind.flags.initial_start = initial_start;
        self
    }

    /// Sets what happens when the supervisor exceeds its restart limit. The default is
    /// [`Exhausted::Escalate`].
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Exhausted, Supervisor};
    ///
    /// // If the cameras keep crashing, they stay down and the rest of the tree keeps running.
    /// let cameras = Supervisor::new("cameras").exhausted(Exhausted::Park);
    /// ```
    pub fn exhausted(mut self, exhausted: Exhausted) -> Supervisor {
        self.kind.flags.exhausted = exhausted;
        self
    }
}
