/**
 * The time from a commit on one host until three hosts have applied it to their datapaths. The peer is a
 * plain put in the same etcd, until a watch on each of the three members reports it:
 *
 *   agent 1 ── PUT ─▶ etcd ─▶ agents 1, 2, 3 ─▶ their datapaths ─▶ event of /v1/watch?applied=true
 *   client  ── put ─▶ etcd ─▶ watches 1, 2, 3
 *
 * The two alternate, so that background load affects both equally.
 */
import { Agent, request } from 'node:http'
import { EtcdClient } from '../../topology/store/etcd/client.ts'
import { Hosts, HostsError } from '../lab/hosts.ts'
import type { Row } from './row.ts'

const rounds = 500
/** The number of rounds after which the JIT compiler has optimized the agents and this process. */
const warmUp = 1_500
const patienceMs = 10_000

/** Counts the watchers that have reported an event. */
class Arrivals {
  readonly #count: number
  #wanted = ''
  readonly #by = new Set<number>()
  #done = (): void => {}

  constructor(count: number) {
    this.#count = count
  }

  /** Resolves when all watchers have reported `what`. @throws HostsError */
  all(what: string): Promise<void> {
    this.#wanted = what
    this.#by.clear()
    return new Promise((resolve, reject) => {
      const late = (): void => reject(new HostsError(`${what} was not reported in time`))
      const timer = setTimeout(late, patienceMs)
      this.#done = () => {
        clearTimeout(timer)
        resolve()
      }
    })
  }

  record(by: number, text: string): void {
    if (!text.includes(this.#wanted)) return
    this.#by.add(by)
    if (this.#by.size === this.#count) this.#done()
  }
}

export async function benchCommit(): Promise<Row[]> {
  const hosts = await Hosts.open({ members: 3 })
  const closing: (() => void)[] = []
  try {
    hosts.addStation('a', 0, ['addr add 10.1.0.2/24 dev eth0'])
    await hosts.put(
      ['bridge', { id: 'red', adminUp: true }],
      ['port', { id: 'a', kind: 'bridge', bridge: 'red', adminUp: true }],
    )
    await hosts.bind('a', 0)
    const [ours, peer] = [await agents(hosts, closing), await bare(hosts, closing)]
    const times = { ours: [] as number[], peer: [] as number[] }
    for (let round = 0; round < rounds + warmUp; round++)
      for (const [name, act] of [['ours', ours] as const, ['peer', peer] as const]) {
        const ms = await act(`mark-${name}-${round}`)
        if (round >= warmUp) times[name].push(ms)
      }
    return [
      { name: 'commit-to-applied', unit: 'ms, p50', ...both(times, 0.5) },
      { name: 'commit-to-applied-p99', unit: 'ms, p99', ...both(times, 0.99) },
    ]
  } finally {
    for (const close of closing) close()
    await hosts.close()
  }
}

type Act = (mark: string) => Promise<number>

/** Changes the bridge of a bound port, which every worker must apply. */
async function agents(hosts: Hosts, closing: (() => void)[]): Promise<Act> {
  const arrivals = new Arrivals(hosts.stages.length)
  for (const [at, { dir }] of hosts.stages.entries()) {
    const socketPath = `${dir}/run/agent.sock`
    await new Promise<void>((resolve, reject) => {
      const path = '/v1/watch?kind=bridge&applied=true'
      const outgoing = request({ socketPath, path, agent: false }, (incoming) => {
        incoming.setEncoding('utf8').on('data', (text) => arrivals.record(at, text))
        resolve()
      })
      outgoing.on('error', reject).end()
      closing.push(() => outgoing.destroy())
    })
  }
  const agent = new Agent({ keepAlive: true, maxSockets: 1 })
  closing.push(() => agent.destroy())
  const socketPath = `${hosts.stage(0).dir}/run/agent.sock`
  const put = (body: object) =>
    new Promise<void>((resolve, reject) => {
      const options = { socketPath, method: 'PUT', path: '/v1/bridge/red', agent }
      request(options, (incoming) => incoming.resume().on('end', resolve))
        .on('error', reject)
        .end(JSON.stringify(body))
    })
  return async (name) => {
    const all = arrivals.all(name)
    const began = performance.now()
    const answered = put({ name, adminUp: true })
    await all
    const ms = performance.now() - began
    await answered
    return ms
  }
}

/** Like the agents, each watch and the put use a separate connection. */
async function bare({ etcd }: Hosts, closing: (() => void)[]): Promise<Act> {
  const endpoints = etcd.endpoints.split(',')
  const arrivals = new Arrivals(endpoints.length)
  const connect = (endpoint: string): EtcdClient => {
    const client = new EtcdClient({ endpoints: [endpoint] })
    closing.push(() => client.close())
    return client
  }
  for (const [at, endpoint] of endpoints.entries())
    await new Promise<void>((resolve, reject) => {
      const listener = {
        response: ({
          events,
        }: {
          readonly events: readonly { readonly value: string | undefined }[]
        }) => {
          resolve()
          for (const { value } of events) arrivals.record(at, value ?? '')
        },
        ended: reject,
      }
      void connect(endpoint).watch('/bare', '/barf', 0, listener)
    })
  const client = connect(endpoints[0] ?? '')
  return async (mark) => {
    const all = arrivals.all(mark)
    const began = performance.now()
    const answered = client.txn([], [{ put: '/bare', value: mark }])
    await all
    const ms = performance.now() - began
    await answered
    return ms
  }
}

function both(
  { ours, peer }: { readonly ours: readonly number[]; readonly peer: readonly number[] },
  share: number,
): Pick<Row, 'ours' | 'peer' | 'goal' | 'better'> {
  const at = (times: readonly number[]): number =>
    times.toSorted((a, b) => a - b)[Math.floor(times.length * share)] ?? Number.NaN
  return { ours: at(ours), peer: at(peer), goal: 2, better: 'lower' }
}
