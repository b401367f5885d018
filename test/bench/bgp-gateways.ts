/** What a real FRR peer and a pinging container see when one of two BGP gateways goes away. */
import { setTimeout as sleep } from 'node:timers/promises'
import {
  bindGateway,
  closeGateways,
  gateways,
  isUsedByPeer,
  openGateways,
  pingDuring,
  signalFrr,
  waitForGateways,
} from '../lab/gateway/bgp-gateways.ts'
import type { Hosts } from '../lab/hosts.ts'
import { until } from './bgp-learn.ts'
import type { Row } from './row.ts'

const rounds = 3
const [gateway] = gateways
const lower = { peer: null, better: 'lower' } as const

export async function benchBgpGateways(): Promise<Row[]> {
  const plain = await withGateways(undefined, async (hosts) => ({
    lost: await lostInMoves(hosts),
    ms: await longestFailover(hosts, '-'),
  }))
  const bfdMs = await withGateways('fast', (hosts) => longestFailover(hosts, 'up'))
  return [
    { name: 'bgp-planned-loss', unit: 'packets', ours: plain.lost, goal: 0, ...lower },
    { name: 'bgp-peer-failover', unit: 'ms', ours: plain.ms, goal: 10_000, ...lower },
    { name: 'bgp-peer-failover-bfd', unit: 'ms', ours: bfdMs, goal: 1_000, ...lower },
  ]
}

async function withGateways<T>(
  profile: 'fast' | undefined,
  measure: (hosts: Hosts) => Promise<T>,
): Promise<T> {
  const hosts = await openGateways(profile)
  try {
    return await measure(hosts)
  } finally {
    await closeGateways(hosts)
  }
}

/** Counts the pings that are lost while the gateway is unbound and bound again. */
async function lostInMoves(hosts: Hosts): Promise<number> {
  await waitForGateways(hosts, '-')
  const { lost } = await pingDuring(hosts, async () => {
    for (let round = 0; round < rounds; round++) {
      await hosts.stage(2).ask('DELETE', `/v1/binding/${gateway.port}`)
      await bindGateway(hosts, gateway)
      await waitForGateways(hosts, '-')
    }
  })
  return lost
}

/** Measures from the moment at which the gateway falls silent until the peer's kernel stops using it. */
async function longestFailover(hosts: Hosts, bfd: 'up' | '-'): Promise<number> {
  const times: number[] = []
  for (let round = 0; round < rounds; round++) {
    await waitForGateways(hosts, bfd)
    // Each round fails at a different point of the keepalive interval.
    await sleep(1_000 * (round + 1))
    await signalFrr(hosts, gateway, 'STOP')
    const start = performance.now()
    await until(async () => !(await isUsedByPeer(gateway)), 'the failover', 20)
    times.push(performance.now() - start)
    await signalFrr(hosts, gateway, 'CONT')
  }
  return Math.max(...times)
}
