// Made by scripts/enums.js from the enums of the wasm module. Do not edit.

export enum Input {
    Wake,
    Listen,
    Notify,
    Extend,
    Release,
    Lose,
    Detach,
    Forget,
}

export enum Op {
    Acquire,
    Seal,
    Extend,
    Release,
    Wait,
}

export enum Vote {
    Pending,
    Accepted,
    Rejected,
    Quarantined,
    Failed,
    Overdue,
}

export enum EventKind {
    Contended,
    FailedContended,
    FailedNoQuorum,
    FailedTooLate,
    FailedQuarantined,
    FailedDeadline,
    Cancelled,
    Extended,
    AtRisk,
    LostExpired,
    LostGone,
    LostMaxHold,
    Released,
    Unconfirmed,
}

export enum Shape {
    Nil,
    Int,
    Array,
    Ok,
}

export enum Problem {
    None,
    Ttl,
    Nodes,
    Drift,
    TtlTooShort,
    NodeTimeout,
    Clock,
    Token,
    Nonce,
    Busy,
    PlainFence,
    PlainKeys,
    Shared,
    Resources,
    NameLength,
    NameReserved,
    NameTwice,
    Slot,
    FenceSlot,
    Other,
    Count,
}

export enum Setting {
    Ttl,
    DriftPpm,
    NodeTimeout,
    MinValidity,
    Wait,
    MaxAttempts,
    MinDelay,
    MaxDelay,
    MaxHold,
    IsHttp,
    IsPlain,
    RestartGuard,
    FenceRetention,
    KeyPrefix,
    IsShared,
}
