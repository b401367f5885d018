/** A simulated cluster (test/topology/scale.ts) of 100 hosts that start and stop containers as fast as they can. */
import type { Churn } from '../topology/churn.ts'
import { measureChurn } from '../topology/scale-measure.ts'
import type { Row } from './row.ts'

const churnHosts = 100
const shared = { ipam: 'midonet', networkHosts: 20, parallel: 1, ms: 2_000 } as const
const churns: Readonly<Record<string, Churn>> = {
  // Longer, the networks would run out of addresses.
  'churn-start': { ...shared, isStartOnly: true, ms: 500 },
  'churn-docker-ipam': { ...shared, ipam: 'docker' },
  'churn-shared': shared,
  'churn-shared-parallel': { ...shared, parallel: 4 },
}

export async function* benchChurn(): AsyncGenerator<Row> {
  for (const [name, churn] of Object.entries(churns)) {
    const figures = await measureChurn(churnHosts, churn)
    console.log(name, figures)
    const unit = `containers/s, ${churnHosts} hosts (model)`
    yield { name, unit, ours: figures.rate, peer: null, goal: 400, better: 'higher' }
  }
}
