//! The requests of a connection that are not answered yet.
//!
//! What has begun is always brought to its end, so that no place among the node's statements depends on a client's reading.
//! Reads may have long answers: only so many run at once, and the others wait here, where they hold no place.

use super::reply::{Answered, failure};
use crate::client::budget::Held;
use dunlin_native::answer::FailureKind;
use dunlin_types::Mono;
use dunlin_types::runtime::BoxFuture;
use futures::FutureExt;
use futures::stream::{FuturesUnordered, StreamExt};
use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll};

pub(super) struct Flight {
    /// Polled directly: a set that has polled all its futures wakes its task once more, which doubles the polls of a
    /// connection with one request at a time.
    first: Option<Request>,
    others: FuturesUnordered<Request>,
    /// Reads that have not begun, each with its deadline and its memory.
    waiting: VecDeque<(Request, Mono, Held)>,
    /// How many more reads may run.
    reads_left: usize,
}

/// A request's work; nothing is done before it is polled.
pub(super) struct Request {
    pub stream: i16,
    pub is_read: bool,
    pub answered: BoxFuture<'static, Answered>,
}

impl Future for Request {
    type Output = (i16, bool, Answered);

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.answered.poll_unpin(context).map(|answered| (self.stream, self.is_read, answered))
    }
}

impl Flight {
    pub fn new(reads_max: usize) -> Flight {
        Flight {
            first: None,
            others: FuturesUnordered::new(),
            waiting: VecDeque::new(),
            reads_left: reads_max,
        }
    }

    pub fn len(&self) -> usize {
        usize::from(self.first.is_some()) + self.others.len() + self.waiting.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether it is for [`Flight::queue`] and not for [`Flight::begin`].
    pub fn has_to_wait(&self, request: &Request) -> bool {
        request.is_read && (self.reads_left == 0 || !self.waiting.is_empty())
    }

    pub fn begin(&mut self, request: Request) {
        self.reads_left -= usize::from(request.is_read);
        match self.first.is_none() && self.others.is_empty() {
            true => self.first = Some(request),
            false => self.others.push(request),
        }
    }

    pub fn queue(&mut self, request: Request, deadline: Mono, held: Held) {
        self.waiting.push_back((request, deadline, held));
    }

    /// Whether a read waits that could begin.
    pub fn can_advance(&self) -> bool {
        self.reads_left > 0 && !self.waiting.is_empty()
    }

    /// Begins reads that wait; those past their deadline are refused.
    pub fn advance(&mut self, now: Mono) {
        while self.reads_left > 0
            && let Some((mut request, deadline, _)) = self.waiting.pop_front()
        {
            if now > deadline {
                let message =
                    "this read waited too long behind others of its connection: send fewer at a time";
                request.answered = Box::pin(std::future::ready(failure(FailureKind::Overloaded, message)));
            }
            self.begin(request);
        }
    }

    /// The next answer with its stream; `None` if nothing runs.
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<(i16, Answered)>> {
        let done = match self.first.as_mut().map(|first| first.poll_unpin(context)) {
            Some(Poll::Ready(done)) => {
                self.first = None;
                Some(done)
            }
            _ if !self.others.is_empty() => std::task::ready!(self.others.poll_next_unpin(context)),
            Some(Poll::Pending) => return Poll::Pending,
            None => None,
        };
        Poll::Ready(done.map(|(stream, is_read, answered)| {
            self.reads_left += usize::from(is_read);
            (stream, answered)
        }))
    }

    /// Gives back what an idle connection does not need.
    pub fn shrink(&mut self) {
        self.waiting.shrink_to_fit();
    }
}
