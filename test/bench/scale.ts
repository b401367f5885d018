/**
 * Simulated clusters (test/topology/scale.ts). `benchScale` has 1,000 hosts and 100,000 ports, and takes several
 * minutes and 6 GB of memory. `benchChurn` has 100 hosts that start and stop containers as fast as they can. Both
 * print all measurements and return rows for those with a goal.
 */
import type { Churn } from '../topology/churn.ts'
import { measureChurn, measureScale } from '../topology/scale-measure.ts'
import type { Row } from './row.ts'

const size = { hosts: 1000, ports: 100_000, networkPorts: 100, networkHosts: 20 }
const changes = 20

export async function benchScale(): Promise<Row[]> {
  const figures = await measureScale(size, changes)
  console.log({ ...size, ...figures })
  const memory = figures.storeBytesPerPort + figures.compiledBytesPerPort
  const row = (name: string, unit: string, ours: number, goal: number): Row => ({
    ...{ name, unit, ours, peer: null, goal, better: 'lower' },
  })
  return [
    row('scale-port-memory', 'bytes of an agent', memory, 8_000),
    row('scale-change-bytes', 'bytes to each host', figures.changeBytes, 4_000),
    row('scale-change', 'ms to the last of 1000 hosts', figures.changeMs, 50),
  ]
}

const churnHosts = 100
const shared = { ipam: 'midonet', networkHosts: 20, parallel: 1, ms: 10_000 } as const
const churns: Readonly<Record<string, Churn>> = {
  // Longer, the networks would run out of addresses.
  'churn-start': { ...shared, isStartOnly: true, ms: 5_000 },
  'churn-docker-ipam': { ...shared, ipam: 'docker' },
  'churn-shared': shared,
  'churn-shared-parallel': { ...shared, parallel: 4 },
}

export async function benchChurn(): Promise<Row[]> {
  const rows: Row[] = []
  for (const [name, churn] of Object.entries(churns)) {
    const figures = await measureChurn(churnHosts, churn)
    console.log(name, figures)
    const unit = `containers/s, ${churnHosts} hosts (model)`
    rows.push({ name, unit, ours: figures.rate, peer: null, goal: 400, better: 'higher' })
  }
  return rows
}
