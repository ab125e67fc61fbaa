/**
 * The key has exactly this value. Outside a transaction, it can have up to 16 KiB.
 * @param {Data} value
 */
export function equals(value: Data): ValueCondition;
/**
 * The value is at least this number. A key without a value counts as 0.
 * @param {number | bigint} least
 */
export function atLeast(least: number | bigint): ValueCondition;
/**
 * The value is at most this number. A key without a value counts as 0.
 * @param {number | bigint} most
 */
export function atMost(most: number | bigint): ValueCondition;
/**
 * Both atLeast and atMost.
 * @param {number | bigint} least @param {number | bigint} most
 */
export function between(least: number | bigint, most: number | bigint): ValueCondition;
/** @typedef {Uint8Array | string} Data */
/** @typedef {number | string} Quorum A count, a share such as "40%", "one", "quorum" or "all". */
/** @typedef {number | "keep"} Ttl Milliseconds, Infinity for a value that does not expire, or KEEP. */
/** @typedef {string | ValueCondition} Condition ABSENT, PRESENT, a version, or what equals, atLeast, atMost and between return. */
/** @typedef {{ key: Uint8Array, value: Uint8Array, text: string, version: string, expiresAt: Date | null }} StoredRecord */
/** @typedef {StoredRecord & { keyText: string, type?: string }} ReadRecord */
/** @typedef {{ kind: ReadChange["kind"], record: StoredRecord | null, token: string | null }} Change */
/** @typedef {{ version: string, acknowledged: number, needed: number }} Receipt */
/**
 * @typedef {object} ReadChange
 * @property {"put" | "del" | "expired" | "watermark" | "listing" | "listed"} kind
 * @property {ReadRecord | null} record Of a put or del.
 * @property {string | null} token Of a watermark: where a later watch continues.
 * @property {Date | null} [at] When the change was made, or how far the watermark reaches.
 * @property {boolean} [late] A watermark has passed the time of the change.
 * @property {boolean} [withoutValue] The value of a put was left out: by keysOnly, or because the feed keeps no values.
 * @property {string | null} [stalled] Why a watermark does not advance.
 */
/**
 * @typedef {object} Operation
 * @property {"put" | "delete" | "increment" | "incr" | "append" | "check"} operation
 * @property {Data} key
 * @property {Data} [value]
 * @property {number | bigint} [by]
 * @property {Ttl} [ttl]
 * @property {Condition} [condition]
 * @property {Condition} [if] Another name of condition.
 */
/**
 * A lock ends after its time to live unless it is renewed. Then renew and release fail with LockLost. The token is greater than
 * that of every earlier holder.
 * @typedef {{ token: bigint, renew: () => Promise<Receipt>, release: () => Promise<Receipt> }} Lock
 */
/** @typedef {{ signal?: AbortSignal, timeout?: number }} CallOptions */
/** @typedef {CallOptions & { condition?: Condition, requestId?: string }} WriteOptions */
/** @typedef {{ prefix?: Data, start?: Data, end?: Data }} KeyRange */
export const VERSION: "0.1.0";
export const ABSENT: "absent";
export const PRESENT: "present";
/** The time to live of a put that leaves the expiry as it is, in a conditional namespace. */
export const KEEP: "keep";
/** What equals, atLeast, atMost and between return. It is about the value before the write. */
export class ValueCondition {
    /** @param {{ if_equals?: Uint8Array, if_at_least?: bigint, if_at_most?: bigint }} fields */
    constructor(fields: {
        if_equals?: Uint8Array;
        if_at_least?: bigint;
        if_at_most?: bigint;
    });
    fields: {
        if_equals?: Uint8Array | undefined;
        if_at_least?: bigint | undefined;
        if_at_most?: bigint | undefined;
    };
}
/** The reason is for programs, such as CONDITION_FAILED. A write had no effect unless the error is an OutcomeUnknown. */
export class KvasirError extends Error {
    /** @param {any} doc @param {number} status */
    constructor(doc: any, status: number);
    /** @type {string} */
    reason: string;
    /** Of HTTP, or 0 if there was no reply. */
    status: number;
    /** @type {Record<string, string>} */
    details: Record<string, string>;
    /** The record by which a write was refused. */
    present: ReadRecord | null;
    /** The key of a transaction that the error is about. */
    key: Uint8Array | null;
}
/** The request can never succeed as it is. */
export class BadRequest extends KvasirError {
}
/** The cluster does not know the user, or the user lacks the right. */
export class NotAllowed extends KvasirError {
}
/** There is no such namespace, or the key whose expiry was to change has no value. */
export class NotFound extends KvasirError {
}
/** The namespace or the present value does not allow the request. */
export class Refused extends KvasirError {
}
/** The condition is not met. If the key has a value, present has its record. */
export class ConditionFailed extends Refused {
}
/** Somebody else holds the lock. */
export class LockHeld extends ConditionFailed {
}
/** The lock has ended, and somebody else may have held it since. */
export class LockLost extends ConditionFailed {
}
/** No node could serve the request in time. It may succeed later. */
export class Unavailable extends KvasirError {
}
/** The write may or may not have taken effect. In a conditional namespace, repeat it with details.request_id to find out. */
export class OutcomeUnknown extends KvasirError {
}
/**
 * Each call tries the endpoints in turn until the timeout has passed. Endpoints with https:// use TLS. A call whose signal is aborted
 * fails with the signal's reason, but a write that was sent fails with OutcomeUnknown.
 */
export class Client {
    /**
     * @param {string[] | string} endpoints
     * @param {{ namespace?: string, timeout?: number, token?: string, user?: string, password?: string, fetch?: typeof fetch }} [options]
     */
    constructor(endpoints: string[] | string, options?: {
        namespace?: string | undefined;
        timeout?: number | undefined;
        token?: string | undefined;
        user?: string | undefined;
        password?: string | undefined;
        fetch?: typeof fetch | undefined;
    } | undefined, ...more: never[]);
    /** @private */
    private cluster;
    /**
     * Returns null if the key has no value.
     * @param {Data} key @param {CallOptions & { r?: Quorum }} [options] @returns {Promise<ReadRecord | null>}
     */
    get(key: Data, options?: (CallOptions & {
        r?: Quorum | undefined;
    }) | undefined, ...more: never[]): Promise<ReadRecord | null>;
    /**
     * Returns the records of up to 100 keys as they were at one moment. It needs a conditional namespace.
     * @param {Data[]} keys @param {CallOptions} [options] @returns {Promise<(ReadRecord | null)[]>}
     */
    getAll(keys: Data[], options?: CallOptions | undefined, ...more: never[]): Promise<(ReadRecord | null)[]>;
    /** @param {Data} key @param {Data} value @param {WriteOptions & { ttl?: Ttl, w?: Quorum }} [options] @returns {Promise<Receipt>} */
    put(key: Data, value: Data, options?: (CallOptions & {
        condition?: Condition | undefined;
        requestId?: string | undefined;
    } & {
        ttl?: Ttl | undefined;
        w?: Quorum | undefined;
    }) | undefined, ...more: never[]): Promise<Receipt>;
    /** @param {Data} key @param {WriteOptions & { w?: Quorum }} [options] @returns {Promise<Receipt>} */
    delete(key: Data, options?: (CallOptions & {
        condition?: Condition | undefined;
        requestId?: string | undefined;
    } & {
        w?: Quorum | undefined;
    }) | undefined, ...more: never[]): Promise<Receipt>;
    /**
     * Changes when a value expires. Infinity means never.
     * @param {Data} key @param {number} ttl @param {WriteOptions & { w?: Quorum, r?: Quorum }} [options] @returns {Promise<Receipt>}
     */
    setTtl(key: Data, ttl: number, options?: (CallOptions & {
        condition?: Condition | undefined;
        requestId?: string | undefined;
    } & {
        w?: Quorum | undefined;
        r?: Quorum | undefined;
    }) | undefined, ...more: never[]): Promise<Receipt>;
    /**
     * Returns the new number. The ttl is for a key that has no value.
     * @param {Data} key @param {number | bigint} [by] @param {WriteOptions & { ttl?: number }} [options] @returns {Promise<bigint>}
     */
    increment(key: Data, by?: number | bigint | undefined, options?: (CallOptions & {
        condition?: Condition | undefined;
        requestId?: string | undefined;
    } & {
        ttl?: number | undefined;
    }) | undefined, ...more: never[]): Promise<bigint>;
    /**
     * Returns the new length of the value. The ttl is for a key that has no value.
     * @param {Data} key @param {Data} suffix @param {WriteOptions & { ttl?: number }} [options] @returns {Promise<number>}
     */
    append(key: Data, suffix: Data, options?: (CallOptions & {
        condition?: Condition | undefined;
        requestId?: string | undefined;
    } & {
        ttl?: number | undefined;
    }) | undefined, ...more: never[]): Promise<number>;
    /**
     * Applies all operations or none, and returns the number or length that each increment or append has left.
     * @param {Operation[]} operations @param {CallOptions & { requestId?: string }} [options] @returns {Promise<(bigint | null)[]>}
     */
    transaction(operations: Operation[], options?: (CallOptions & {
        requestId?: string | undefined;
    }) | undefined, ...more: never[]): Promise<(bigint | null)[]>;
    /**
     * Yields records in the order of their keys, all of them or an error. The timeout counts for each page.
     * @param {KeyRange & CallOptions & { r?: Quorum, limit?: number, keysOnly?: boolean, reverse?: boolean }} [range]
     * @returns {AsyncGenerator<ReadRecord, void>}
     */
    scan(range?: (KeyRange & CallOptions & {
        r?: Quorum | undefined;
        limit?: number | undefined;
        keysOnly?: boolean | undefined;
        reverse?: boolean | undefined;
    }) | undefined, ...more: never[]): AsyncGenerator<ReadRecord, void>;
    /**
     * Yields every change at least once, for as long as it is iterated. It has begun with its first watermark.
     * @param {KeyRange & { token?: string | null, fromStart?: boolean, keysOnly?: boolean, inOrder?: boolean, expiries?: boolean, signal?: AbortSignal }} [options]
     * @returns {AsyncGenerator<ReadChange, void>}
     */
    watch(options?: (KeyRange & {
        token?: string | null | undefined;
        fromStart?: boolean | undefined;
        keysOnly?: boolean | undefined;
        inOrder?: boolean | undefined;
        expiries?: boolean | undefined;
        signal?: AbortSignal | undefined;
    }) | undefined, ...more: never[]): AsyncGenerator<ReadChange, void>;
    /**
     * Acquires a lock. It fails with LockHeld if somebody else still holds the lock after wait.
     * @param {Data} key @param {number} ttl @param {{ wait?: number, signal?: AbortSignal }} [options] @returns {Promise<Lock>}
     */
    lock(key: Data, ttl: number, options?: {
        wait?: number | undefined;
        signal?: AbortSignal | undefined;
    } | undefined, ...more: never[]): Promise<Lock>;
    /**
     * Runs a function while it holds a lock. It fails with LockLost if the lock ended before the function did.
     * @template T @param {Data} key @param {number} ttl @param {(lock: Lock) => T | Promise<T>} run
     * @param {{ wait?: number, signal?: AbortSignal }} [options] @returns {Promise<T>}
     */
    withLock<T>(key: Data, ttl: number, run: (lock: Lock) => T | Promise<T>, options?: {
        wait?: number | undefined;
        signal?: AbortSignal | undefined;
    } | undefined, ...more: never[]): Promise<T>;
    /**
     * Copies a range into memory, and keeps the copy up to date until close, or until the signal is aborted. The namespace needs a feed.
     * @param {KeyRange & CallOptions} [range] @returns {Promise<Mirror>}
     */
    mirror(range?: (KeyRange & CallOptions) | undefined, ...more: never[]): Promise<Mirror>;
}
/**
 * A copy of a range of keys in memory: see Client.mirror. Reading it takes no request, and also works while the cluster cannot be
 * reached: watermark says how old it may be.
 */
export class Mirror {
    /** @param {Client} db @param {KeyRange & CallOptions} options @param {(m: Mirror) => void} listed @param {(e: unknown) => void} failed */
    constructor(db: Client, { timeout, signal, ...range }: KeyRange & CallOptions, listed: (m: Mirror) => void, failed: (e: unknown) => void);
    /** @type {Date | null} Every write that was acknowledged before this time is in the mirror. */
    watermark: Date | null;
    /**
     * @private The last change of each key. A deletion stays until the watermark has passed it, because older changes may come again.
     * @type {Map<string, ReadChange>}
     */
    private changes;
    /** @private Its reason says why the mirror has ended. */
    private ending;
    /**
     * Returns null if the key has no value. Values expire by the clock of this machine.
     * @param {Data} key @returns {ReadRecord | null}
     */
    get(key: Data): ReadRecord | null;
    /**
     * Returns the records in the order of their keys.
     * @returns {ReadRecord[]}
     */
    all(): ReadRecord[];
    close(): void;
    /** @private @param {Client} db @param {KeyRange} range @param {number} timeout @param {(m: Mirror) => void} listed */
    private follow;
}
export type Data = Uint8Array | string;
/**
 * A count, a share such as "40%", "one", "quorum" or "all".
 */
export type Quorum = number | string;
/**
 * Milliseconds, Infinity for a value that does not expire, or KEEP.
 */
export type Ttl = number | "keep";
/**
 * ABSENT, PRESENT, a version, or what equals, atLeast, atMost and between return.
 */
export type Condition = string | ValueCondition;
export type StoredRecord = {
    key: Uint8Array;
    value: Uint8Array;
    text: string;
    version: string;
    expiresAt: Date | null;
};
export type ReadRecord = StoredRecord & {
    keyText: string;
    type?: string;
};
export type Change = {
    kind: ReadChange["kind"];
    record: StoredRecord | null;
    token: string | null;
};
export type Receipt = {
    version: string;
    acknowledged: number;
    needed: number;
};
export type ReadChange = {
    kind: "put" | "del" | "expired" | "watermark" | "listing" | "listed";
    /**
     * Of a put or del.
     */
    record: ReadRecord | null;
    /**
     * Of a watermark: where a later watch continues.
     */
    token: string | null;
    /**
     * When the change was made, or how far the watermark reaches.
     */
    at?: Date | null | undefined;
    /**
     * A watermark has passed the time of the change.
     */
    late?: boolean | undefined;
    /**
     * The value of a put was left out: by keysOnly, or because the feed keeps no values.
     */
    withoutValue?: boolean | undefined;
    /**
     * Why a watermark does not advance.
     */
    stalled?: string | null | undefined;
};
export type Operation = {
    operation: "put" | "delete" | "increment" | "incr" | "append" | "check";
    key: Data;
    value?: Data | undefined;
    by?: number | bigint | undefined;
    ttl?: Ttl | undefined;
    condition?: Condition | undefined;
    /**
     * Another name of condition.
     */
    if?: Condition | undefined;
};
/**
 * A lock ends after its time to live unless it is renewed. Then renew and release fail with LockLost. The token is greater than
 * that of every earlier holder.
 */
export type Lock = {
    token: bigint;
    renew: () => Promise<Receipt>;
    release: () => Promise<Receipt>;
};
export type CallOptions = {
    signal?: AbortSignal;
    timeout?: number;
};
export type WriteOptions = CallOptions & {
    condition?: Condition;
    requestId?: string;
};
export type KeyRange = {
    prefix?: Data;
    start?: Data;
    end?: Data;
};
/** @param {any} doc @returns {ReadRecord} */
declare function record(doc: any): ReadRecord;
export {};
