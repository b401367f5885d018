/**
 * A gRPC client for etcd's v3 API, with endpoint failover, TLS and password authentication.
 *
 * Passwords and tokens never appear in messages or logs.
 */
import { isIP } from 'node:net'
import { checkServerIdentity } from 'node:tls'
import {
  ChannelCredentials,
  Client,
  type ClientDuplexStream,
  connectivityState,
  Metadata,
  type ServiceError,
  status,
} from '@grpc/grpc-js'
import debug from 'debug'
import type { Problem } from '../../../problems/index.ts'
import { StoreError } from '../../error.ts'
import { etcdError, unreachable } from './error.ts'
import {
  type Comparison,
  decodeAuthenticate,
  decodeKeepAlive,
  decodeRange,
  decodeTxn,
  decodeWatch,
  encodeAuthenticate,
  encodeCompaction,
  encodeGrant,
  encodeKeepAlive,
  encodeProgress,
  encodeRange,
  encodeTxn,
  encodeWatch,
  type Operation,
  type RangeQuery,
  type RangeResponse,
  type TxnResponse,
  type WatchResponse,
} from './message.ts'
import { TlsFiles, type TlsPaths } from './tls.ts'

const log = debug('midonet:etcd')

/** The endpoints and credentials of an etcd cluster. */
export interface EtcdAccess extends TlsPaths {
  readonly endpoints: readonly string[]
  /** Returns the endpoints of a cluster whose members change. The client asks whenever it switches endpoints. */
  readonly currentEndpoints?: (() => readonly string[]) | undefined
  readonly user?: string | undefined
  readonly password?: string | undefined
  /** The default is `short`. `callOnce` takes its own timeout instead. */
  readonly timeouts?: keyof typeof timeouts | undefined
}

/** The first timeouts for connecting and for a response. They double with each round over the endpoints. */
const timeouts = {
  /** A caller that repeats its calls leaves a dead member quickly. */
  short: { connectMs: 400, responseMs: 600 },
  /** A failed call fails a command, and on a busy host a TLS handshake or a write can take over a second. */
  long: { connectMs: 2_000, responseMs: 2_500 },
} as const

const limits = {
  /** An attempt gets 1 ms more per this many bytes, because resending a large request slows a busy etcd. */
  bytesPerMs: 1_000,
  sizeMsMax: 1_500,
  /** While every endpoint connects or responds too late, an attempt gets up to this many times as long. */
  slownessMax: 4,
  /** An attempt that takes longer is slow. Its error is no guide, because etcd may report a timeout first. */
  fastMs: 300,
  /** The minimum interval between two checks for changed TLS files. */
  reloadMs: 1_000,
  /** No attempt of a call begins after this time. */
  callMs: 5_000,
  keepMs: 1_500,
  /** The number of new tokens that a call tries. Tokens expire, and a member loses them when it restarts. */
  tokens: 2,
  reconnectMs: 100,
  reconnectMsMax: 250,
} as const

const rangePath = '/etcdserverpb.KV/Range'

const channelOptions = {
  'grpc.max_receive_message_length': -1,
  'grpc.max_send_message_length': -1,
  'grpc.initial_reconnect_backoff_ms': limits.reconnectMs,
  'grpc.min_reconnect_backoff_ms': limits.reconnectMs,
  'grpc.max_reconnect_backoff_ms': limits.reconnectMsMax,
  'grpc.enable_retries': 0,
  'grpc.enable_channelz': 0,
  // Topology data and credentials must not pass through the web proxy in `http_proxy`.
  'grpc.enable_http_proxy': 0,
  // Two clients of the same endpoint must not share a connection that one of them closes.
  'grpc.use_local_subchannel_pool': 1,
} as const

/**
 * The placeholder token while authentication is disabled. Agents get their credentials before `etcdctl auth
 * enable`, and request a token afterwards.
 */
const authDisabled = ''

/** The callbacks of a watch. `ended` is called once, last. */
export interface WatchListener {
  response(response: WatchResponse): void
  ended(error: StoreError): void
}

/** A running watch. */
export interface WatchHandle {
  /** Requests a progress notification, which is a response without events. */
  probe(): void
  close(): void
}

/** The etcd operations that the store uses. */
export type EtcdCalls = Pick<
  EtcdClient,
  'rotate' | 'range' | 'txn' | 'watch' | 'grantLease' | 'renewLease' | 'close'
> &
  Partial<Pick<EtcdClient, 'warnings'>>

/** A connection to an etcd cluster. A call that cannot reach an endpoint is retried on the next. */
export class EtcdClient {
  readonly #access: EtcdAccess
  readonly #tls: TlsFiles | undefined
  #reloadedAt = performance.now()
  /** The last failure of each endpoint that has not responded since. */
  readonly #reasons = new Map<string, string>()
  /** The factors of the timeouts. Only writes wait for the disk, so a fast read says nothing about them. */
  readonly #slowness = { read: 1, write: 1 }
  #endpoints: readonly string[]
  #clients: Client[]
  /** The pending unary calls. */
  readonly #calls = new Set<{ cancel(): void }>()
  #at = 0
  #isClosed = false
  #token: string | undefined

  /** @throws StoreError code `OPEN_FAILED` if a TLS file cannot be read */
  constructor(access: EtcdAccess) {
    this.#access = access
    this.#tls = (access.caFile ?? access.certFile) === undefined ? undefined : new TlsFiles(access)
    this.#endpoints = access.endpoints
    this.#clients = access.endpoints.map((endpoint) => this.#connect(endpoint))
  }

  /** The problems of the TLS files, such as a certificate that expires soon. */
  get warnings(): readonly Problem[] {
    this.#reload(limits.reloadMs)
    return this.#tls?.problemsAt(Date.now()) ?? []
  }

  /** Switches to the next endpoint. */
  rotate(): void {
    const endpoints = this.#access.currentEndpoints?.() ?? this.#endpoints
    if (this.#isClosed || endpoints.length === 0 || endpoints.join() === this.#endpoints.join()) {
      this.#at = (this.#at + 1) % this.#clients.length
      return
    }
    this.#reload()
    for (const endpoint of this.#endpoints)
      if (!endpoints.includes(endpoint)) this.#reasons.delete(endpoint)
    const before = this.#clients
    this.#clients = endpoints.map(
      (endpoint) => before[this.#endpoints.indexOf(endpoint)] ?? this.#connect(endpoint),
    )
    this.#endpoints = endpoints
    this.#at = 0
    for (const client of before) if (!this.#clients.includes(client)) client.close()
  }

  /** Makes one attempt at a call that is not safe to repeat, or that concerns the current endpoint. */
  async callOnce(path: string, request: Buffer, ms: number): Promise<Buffer> {
    await this.#connected(Math.min(ms, limits.callMs))
    return this.#unary(path, request, await this.#metadata(), ms)
  }

  async range(query: RangeQuery): Promise<RangeResponse> {
    return decodeRange(await this.#call(rangePath, encodeRange(query)))
  }

  /** Runs a transaction. It may have been applied even if the call fails. */
  async txn(compare: readonly Comparison[], then: readonly Operation[]): Promise<TxnResponse> {
    return decodeTxn(await this.#call('/etcdserverpb.KV/Txn', encodeTxn(compare, then)))
  }

  async compact(revision: number): Promise<void> {
    await this.#call('/etcdserverpb.KV/Compact', encodeCompaction(revision))
  }

  /** Grants the lease `id`, and succeeds if it already exists. */
  async grantLease(id: bigint, seconds: number): Promise<void> {
    try {
      await this.#call('/etcdserverpb.Lease/LeaseGrant', encodeGrant(seconds, id))
    } catch (error) {
      if (!(error instanceof StoreError) || error.code !== 'LEASE_EXISTS') throw error
    }
  }

  /** Renews a lease. Returns its remaining seconds, or 0 if it has expired. */
  async renewLease(id: bigint): Promise<number> {
    const metadata = await this.#metadata()
    const token = this.#token
    const where = this.#endpoint
    return new Promise((resolve, reject) => {
      const stream = this.#duplex('/etcdserverpb.Lease/LeaseKeepAlive', metadata, limits.keepMs)
      stream.on('data', (message: Buffer) => {
        resolve(decodeKeepAlive(message))
        stream.cancel()
      })
      stream.on('error', (error: ServiceError) => {
        const reason = this.#storeError(where, error)
        if (reason.code === 'UNAUTHENTICATED') this.#discardToken(token)
        reject(reason)
      })
      stream.write(encodeKeepAlive(id))
    })
  }

  /** Watches all keys from `key` up to `end`, beginning with revision `start`. */
  async watch(
    key: string,
    end: string,
    start: number,
    listener: WatchListener,
  ): Promise<WatchHandle> {
    await this.#connected(limits.keepMs)
    const metadata = await this.#metadata()
    // A member without a leader ends the watch instead of staying silent.
    metadata.set('hasleader', 'true')
    const stream = this.#duplex('/etcdserverpb.Watch/Watch', metadata)
    const where = this.#endpoint
    let isEnded = false
    const finish = (error: StoreError) => {
      if (isEnded) return
      isEnded = true
      listener.ended(error)
    }
    stream.on('data', (message: Buffer) => {
      if (!isEnded) listener.response(decodeWatch(message))
    })
    stream.on('error', (error: ServiceError) => {
      if (!isEnded) finish(this.#storeError(where, error))
    })
    stream.on('end', () => finish(unreachable('etcd ended the watch')))
    stream.write(encodeWatch(key, end, start))
    return {
      probe: () => {
        if (!isEnded) stream.write(encodeProgress())
      },
      close: () => {
        isEnded = true
        stream.cancel()
      },
    }
  }

  /** Closes the connections and cancels pending calls. */
  close(): void {
    this.#isClosed = true
    for (const call of this.#calls) call.cancel()
    for (const client of this.#clients) client.close()
  }

  async #call(path: string, request: Buffer): Promise<Buffer> {
    const deadline = performance.now() + limits.callMs
    const { connectMs, responseMs } = timeouts[this.#access.timeouts ?? 'short']
    const kind = path === rangePath ? 'read' : 'write'
    const slowness = this.#slowness[kind]
    const sizeMs = Math.min(Math.floor(request.length / limits.bytesPerMs), limits.sizeMsMax)
    let last: StoreError | undefined
    let authFailures = 0
    let began = performance.now()
    const isSlow = () => performance.now() - began > limits.fastMs
    for (let attempt = 0; performance.now() < deadline; attempt++) {
      if (attempt >= 2 * this.#clients.length || this.#isClosed) break
      const factor = 2 ** Math.floor(attempt / this.#clients.length)
      let token: string | undefined
      began = performance.now()
      try {
        const slowConnectMs = Math.min(connectMs * factor * slowness, deadline - performance.now())
        await this.#connected(Math.max(slowConnectMs, connectMs * factor))
        const metadata = await this.#metadata()
        token = this.#token
        const ms = responseMs * factor * slowness + sizeMs
        const response = await this.#unary(path, request, metadata, ms)
        if (!isSlow()) this.#slowness[kind] = 1
        return response
      } catch (error) {
        if (!(error instanceof StoreError)) throw error
        last = error
        if (
          error.code === 'UNAUTHENTICATED' &&
          token !== undefined &&
          authFailures++ < limits.tokens
        )
          this.#discardToken(token)
        else if (error.code === 'UNREACHABLE') this.rotate()
        else throw error
      }
    }
    if (last !== undefined && last.code !== 'UNREACHABLE') throw last
    const reasons = this.#endpoints.flatMap((endpoint) => this.#reasons.get(endpoint) ?? [])
    // With a TLS handshake or a disk that always needs longer, no call would otherwise succeed.
    if (isSlow()) this.#slowness[kind] = Math.min(2 * slowness, limits.slownessMax)
    throw reasons.length > 0
      ? unreachable(reasons.join('; '))
      : (last ?? unreachable('no endpoint responded'))
  }

  #unary(path: string, request: Buffer, metadata: Metadata, ms: number): Promise<Buffer> {
    const client = this.#client
    const where = this.#endpoint
    return new Promise((resolve, reject) => {
      const call = client.makeUnaryRequest(
        path,
        identity,
        identity,
        request,
        metadata,
        { deadline: Date.now() + ms },
        (error, response) => {
          this.#calls.delete(call)
          if (error?.code === status.DEADLINE_EXCEEDED) this.#reconnect(client)
          if (error !== null) return reject(this.#storeError(where, error))
          this.#reasons.delete(where)
          resolve(response ?? Buffer.alloc(0))
        },
      )
      this.#calls.add(call)
    })
  }

  #duplex(path: string, metadata: Metadata, ms?: number): ClientDuplexStream<Buffer, Buffer> {
    const options = ms === undefined ? {} : { deadline: Date.now() + ms }
    return this.#client.makeBidiStreamRequest(path, identity, identity, metadata, options)
  }

  async #metadata(): Promise<Metadata> {
    const { user, password } = this.#access
    const metadata = new Metadata()
    if (user === undefined) return metadata
    this.#token ??= await this.#authenticate(user, password ?? '')
    if (this.#token !== authDisabled) metadata.set('token', this.#token)
    return metadata
  }

  async #authenticate(user: string, password: string): Promise<string> {
    const request = encodeAuthenticate(user, password)
    const path = '/etcdserverpb.Auth/Authenticate'
    try {
      return decodeAuthenticate(await this.#unary(path, request, new Metadata(), limits.keepMs))
    } catch (error) {
      if (error instanceof StoreError && error.code === 'OPEN_TO_ALL') return authDisabled
      throw error
    }
  }

  /** Discards a token, unless another call has already replaced it. */
  #discardToken(token: string | undefined): void {
    if (this.#token === token) this.#token = undefined
  }

  #connect(endpoint: string): Client {
    if (this.#tls === undefined)
      return new Client(endpoint, ChannelCredentials.createInsecure(), channelOptions)
    const host = endpoint.replace(/^\[|\]?:\d+$/g, '')
    const credentials = ChannelCredentials.createFromSecureContext(this.#tls.context, {
      checkServerIdentity: (_, certificate) => checkServerIdentity(host, certificate),
    })
    // gRPC sends the host as the server name, which must not be an address (RFC 6066, section 3).
    const name = isIP(host) !== 0 && { 'grpc.ssl_target_name_override': 'etcd.invalid' }
    return new Client(endpoint, credentials, { ...channelOptions, ...name })
  }

  /** Replaces all connections if the TLS files have changed. Pending calls and watches continue on the old ones. */
  #reload(afterMs = 0): void {
    if (this.#isClosed || performance.now() - this.#reloadedAt < afterMs) return
    this.#reloadedAt = performance.now()
    if (this.#tls?.reload() !== true) return
    log('the TLS files have changed')
    const before = this.#clients
    this.#clients = this.#endpoints.map((endpoint) => this.#connect(endpoint))
    for (const client of before) client.close()
  }

  /**
   * Waits for the connection to the current endpoint. If the endpoint refuses the connection, the next call
   * reports that.
   * @throws StoreError code `UNREACHABLE`
   */
  async #connected(ms: number): Promise<void> {
    this.#reload(limits.reloadMs)
    const client = this.#client
    const where = this.#endpoint
    const channel = client.getChannel()
    const end = Date.now() + ms
    for (;;) {
      const state = channel.getConnectivityState(true)
      if (state !== connectivityState.IDLE && state !== connectivityState.CONNECTING) return
      const isLate = await new Promise<boolean>((resolve) => {
        channel.watchConnectivityState(state, end, (error) => resolve(error !== undefined))
      })
      if (!isLate) continue
      this.#reconnect(client)
      throw this.#noted(where, unreachable(`${where}: cannot connect`))
    }
  }

  /**
   * Replaces an unresponsive connection. After a partition, TCP's backoff can delay the next retransmission
   * for as long as the partition lasted.
   */
  #reconnect(client: Client): void {
    this.#reload()
    const at = this.#clients.indexOf(client)
    const endpoint = this.#endpoints[at]
    if (endpoint === undefined || this.#isClosed) return
    this.#clients[at] = this.#connect(endpoint)
    client.close()
  }

  get #client(): Client {
    const client = this.#clients[this.#at]
    if (client === undefined) throw unreachable('no endpoint is configured')
    return client
  }

  get #endpoint(): string {
    return this.#endpoints[this.#at] ?? ''
  }

  #storeError(where: string, { code, details }: ServiceError): StoreError {
    log('%s: %s %s', where, status[code], details)
    const reason = code === status.DEADLINE_EXCEEDED ? 'no response in time' : details
    const error = etcdError(where, status[code] ?? 'REFUSED', reason)
    // This client cancels calls itself, for example after a lease has been renewed.
    return code === status.CANCELLED ? error : this.#noted(where, error)
  }

  #noted(where: string, error: StoreError): StoreError {
    if (error.problem.code === 'store-unreachable') this.#reasons.set(where, error.problem.reason)
    return error
  }
}

function identity(bytes: Buffer): Buffer {
  return bytes
}
