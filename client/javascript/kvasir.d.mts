export const ABSENT: "absent";
export const PRESENT: "present";
/** The reason is for programs, such as CONDITION_FAILED. A write had no effect unless it is OUTCOME_UNKNOWN. */
export class KvasirError extends Error {
    /** @param {any} doc @param {number} status */
    constructor(doc: any, status: number);
    /** @type {string} */
    reason: string;
    status: number;
    /** @type {Record<string, string>} */
    details: Record<string, string>;
    present: StoredRecord | null;
}
/** Each call tries the endpoints in turn until the timeout has passed. Endpoints with https:// use TLS. */
export class Client {
    /** @param {string[]} endpoints @param {{ namespace?: string, timeout?: number, token?: string }} options */
    constructor(endpoints: string[], { namespace, timeout, token }?: {
        namespace?: string;
        timeout?: number;
        token?: string;
    });
    /** @private */
    private endpoints;
    /** @private */
    private settings;
    /** @private */
    private current;
    /** @private The clock of the cluster, and performance.now() when it was heard. */
    private clock;
    /** @param {Data} key @param {{ r?: Quorum }} options @returns {Promise<StoredRecord | null>} */
    get(key: Data, { r }?: {
        r?: Quorum;
    }): Promise<StoredRecord | null>;
    /** @param {Data} key @param {Data} value @param {{ ttl?: number, w?: Quorum, condition?: string }} options @returns {Promise<Receipt>} */
    put(key: Data, value: Data, { ttl, w, ...rest }?: {
        ttl?: number;
        w?: Quorum;
        condition?: string;
    }): Promise<Receipt>;
    /** @param {Data} key @param {{ w?: Quorum, condition?: string }} options @returns {Promise<Receipt>} */
    delete(key: Data, { w, ...rest }?: {
        w?: Quorum;
        condition?: string;
    }): Promise<Receipt>;
    /**
     * Changes when a value expires. Infinity means never.
     * @param {Data} key @param {number} ttl @param {{ condition?: string }} options @returns {Promise<Receipt>}
     */
    setTtl(key: Data, ttl: number, options?: {
        condition?: string;
    }): Promise<Receipt>;
    /** @param {Data} key @param {number | bigint} [by] @returns {Promise<bigint>} */
    increment(key: Data, by?: number | bigint | undefined): Promise<bigint>;
    /**
     * Applies all operations or none, and returns their numbers.
     * @param {Operation[]} operations @returns {Promise<(bigint | null)[]>}
     */
    transaction(operations: Operation[]): Promise<(bigint | null)[]>;
    /**
     * Yields records in the order of their keys. The timeout counts for each hundred.
     * @param {{ prefix?: Data, start?: Data, end?: Data, r?: Quorum }} range @returns {AsyncGenerator<StoredRecord, void>}
     */
    scan({ prefix, start, end, r }?: {
        prefix?: Data;
        start?: Data;
        end?: Data;
        r?: Quorum;
    }): AsyncGenerator<StoredRecord, void>;
    /**
     * Acquires a lock. It fails with CONDITION_FAILED if somebody else still holds the lock after wait.
     * @param {Data} key @param {number} ttl @param {{ wait?: number }} options @returns {Promise<Lock>}
     */
    lock(key: Data, ttl: number, { wait }?: {
        wait?: number;
    }): Promise<Lock>;
    /**
     * Yields every change at least once, for as long as it is iterated. It has begun with its first watermark.
     * @param {{ prefix?: Data, token?: string, fromStart?: boolean }} options @returns {AsyncGenerator<Change, void>}
     */
    watch({ prefix, token, fromStart }?: {
        prefix?: Data;
        token?: string;
        fromStart?: boolean;
    }): AsyncGenerator<Change, void>;
    /**
     * Repeats a request. A write has an identifier, by which a conditional namespace carries it out once. In others it has a time
     * by which it must begin, and the next attempt waits for that time, so that a late attempt never wins.
     * @private @param {string} method @param {string} kind @param {object} query @param {Uint8Array} [body] @param {string} [condition]
     */
    private call;
    /** @private @param {number} at @param {string} path @param {RequestInit} request @param {number} limit */
    private send;
    /** @private @param {string} kind @param {object} query */
    private path;
}
export type Data = Uint8Array | string;
/**
 * A count, a share such as "40%", "one", "quorum" or "all".
 */
export type Quorum = number | string;
export type StoredRecord = {
    key: Uint8Array;
    value: Uint8Array;
    text: string;
    version: string;
    expiresAt: Date | null;
};
export type Receipt = {
    version: string;
    acknowledged: number;
    needed: number;
};
export type Change = {
    kind: "put" | "del" | "watermark" | "listing" | "listed";
    record: StoredRecord | null;
    token: string | null;
};
export type Operation = {
    operation: "put" | "delete" | "incr" | "append" | "check";
    key: Data;
    value?: Data;
    by?: number;
    ttl?: number;
    if?: string;
};
/**
 * A lock ends after its time to live unless it is renewed. Then renew and release fail with CONDITION_FAILED. The token is
 * greater than that of every earlier holder.
 */
export type Lock = {
    token: bigint;
    renew: () => Promise<Receipt>;
    release: () => Promise<Receipt>;
};
/** @param {any} doc @returns {StoredRecord} */
declare function record(doc: any): StoredRecord;
export {};
