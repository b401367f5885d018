/** The routes behind `midonet cluster`, and their responses. */

import type { ProblemDetail } from '../problems/index.ts'
import { errorMessage } from '../values/error.ts'
import { ApiError } from './error.ts'
import { readJsonBodies } from './json-body.ts'
import { readRequest, requests } from './request.ts'
import { limits, type Routes } from './routes.ts'

/** The interval of empty lines during an operation, which keep the client waiting. */
const heartbeatMs = 5_000

/** The tunnel from this host to another one. */
export interface TunnelStatus {
  /** With `none`, the hosts share no tunnel zone. With `unknown`, no probe has a result, or no agent could reply. */
  readonly state: 'up' | 'down' | 'none' | 'unknown'
  readonly isEncrypted: boolean
  /** What firewalls must allow, such as `UDP 4789`. */
  readonly transport: string | undefined
  /** What to do about a tunnel that is down. */
  readonly remedy?: string
}

/** A host that has a certificate, but has not finished `join`. */
export interface JoiningHost {
  readonly id: string
  readonly name: string
  readonly address: string
  readonly since: string
}

/** A host in `GET /cluster`. */
export interface ClusterHostStatus {
  readonly id: string
  readonly name: string
  readonly address: string | undefined
  readonly isLocal: boolean
  /** A learner is about to become a voter, and a client runs no etcd. */
  readonly role: 'voter' | 'learner' | 'client'
  readonly isLeader: boolean
  readonly agent: 'alive' | 'down' | 'unknown'
  /** `unknown` means that no member has answered a new connection in time, although the store works. */
  readonly etcd: 'up' | 'no-leader' | 'down' | 'unknown' | undefined
  readonly etcdVersion: string | undefined
  readonly etcdBytes: number | undefined
  /** The mode that the host has published. */
  readonly encryption: 'off' | 'migrate' | 'on'
  /** Absent for this host. */
  readonly tunnel?: TunnelStatus
  /** The names of the hosts, other than the one that responds, with which it has no working tunnel. */
  readonly unreachable?: readonly string[]
}

/** The state of a cluster, as one member sees it. */
export interface MemberStatus {
  readonly id: string
  readonly generation: number
  readonly hasQuorum: boolean
  readonly voters: number
  /** The number of voters that suits the number of hosts. It is unknown without a quorum. */
  readonly votersWanted: number | undefined
  /** Whether the other hosts keep their quorum if this host stops. */
  readonly mayStop: boolean
  /** Whether all traffic between the hosts is encrypted. */
  readonly encrypts: boolean
  /** The names of the hosts that do not encrypt, if others do. */
  readonly unencrypted: readonly string[]
  readonly certificateExpires: string
  readonly lastSnapshot: { readonly path: string; readonly time: string } | undefined
  readonly hosts: readonly ClusterHostStatus[]
  readonly joining: readonly JoiningHost[]
  /** The names of the running hosts between which the tunnels are unknown, because none of them has answered. */
  readonly unchecked?: readonly string[]
  /** The problems of `midonet status` that concern the cluster. */
  readonly problems: readonly ProblemDetail[]
}

/** The response of `GET /cluster`. */
export interface ClusterStatus {
  /** `external` is a cluster on an operator's own etcd. */
  readonly mode: 'single' | 'member' | 'external'
  readonly cluster?: MemberStatus
  /** The Unix time in milliseconds at which the agent started. */
  readonly agentStarted: number
  /** An operation is running on this host. */
  readonly isChanging: boolean
  /** The outcome of the operation that has restarted the agent. */
  readonly failure?: string
  readonly warning?: string
}

/** The body of `POST /cluster`. */
export type ClusterRequest = ReturnType<typeof requests.cluster.parse>

/** The result of an operation. */
export interface ClusterResult {
  /** The agent restarts to finish the operation. `GET /cluster` then has the outcome. */
  readonly restarts?: boolean
  /** The operation has only prepared the host, and must be repeated after the restart. */
  readonly repeats?: boolean
  /** A new token or a backup. */
  readonly text?: string
  readonly tokens?: readonly TokenStatus[]
}

/** A join token, without its secret. */
export interface TokenStatus {
  readonly id: string
  readonly expires: string
  readonly mayVote: boolean
  /** Absent if the token admits any number of hosts. */
  readonly usesLeft?: number
  /** The names of the hosts that have joined with it. */
  readonly hosts: readonly string[]
}

/** A line of the response of `POST /cluster`. The last one has the result or the error. */
export interface ClusterEvent {
  readonly progress?: string
  readonly result?: ClusterResult
  readonly error?: string
}

/** The response of `POST /cluster/encrypt`. */
export interface EncryptionStart {
  /** The hosts that could not be checked, each as a sentence. */
  readonly warnings: readonly string[]
}

/** The handlers of the routes. */
export interface ClusterSource {
  /** With `check`, the tunnels are probed first. */
  status(options: { readonly check: boolean }): Promise<ClusterStatus>
  operate(request: ClusterRequest, report: (line: string) => void): Promise<ClusterResult>
}

/** Adds the routes. Operations handle keys and tokens, so they are local. */
export function clusterRoutes(
  cluster: ClusterSource,
  encrypt: () => Promise<EncryptionStart>,
): Routes {
  return (app) => {
    app.get('/cluster', async ({ query }, response) => {
      response.json(await cluster.status({ check: query.check === 'true' }))
    })
    app.post(['/cluster', '/cluster/encrypt'], (request, _, next) => {
      if (request.secure) throw new ApiError('FORBIDDEN', "run this command on the agent's host")
      next()
    })
    app.post('/cluster/encrypt', async (_, response) => {
      response.json(await encrypt())
    })
    app.post('/cluster', ...readJsonBodies(limits.backupSizeMax), async ({ body }, response) => {
      const request = readRequest('cluster', requests.cluster, body)
      const send = (event: ClusterEvent) => void response.write(`${JSON.stringify(event)}\n`)
      const heartbeat = setInterval(() => send({}), heartbeatMs)
      response.type('application/x-ndjson')
      try {
        send({ result: await cluster.operate(request, (progress) => send({ progress })) })
      } catch (error) {
        send({ error: errorMessage(error) })
      }
      clearInterval(heartbeat)
      response.end()
    })
  }
}
