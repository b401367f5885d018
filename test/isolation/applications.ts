/** Applications with lists on a site, and the work that their start causes. */
import { MemoryDatapath } from '../datapath/memory-datapath.ts'
import { memoryWorld } from '../datapath/memory-world.ts'
import { endpointAt, type Plan, Site } from './site.ts'

/** Adds a network with a client `app-N` and a server `db-N`. */
export function addApplication(plan: Plan, number: number) {
  const [app, db] = [endpointAt(number, 2), endpointAt(number, 3)]
  plan.network(number, { 'org.midonet.router': 'shared' })
  plan.container(app, {
    name: `app-${number}`,
    policy: { egress: [`db-${number}:80`, '192.0.2.2:8000'] },
  })
  plan.container(db, {
    name: `db-${number}`,
    policy: { ingress: [`app-${number}:80`, 'internet:443'] },
  })
  return { app, db }
}

/** Returns the number of simulations that an application on its own router needs beside some containers. */
export async function simulationsBeside(containers: number): Promise<number> {
  const add = (plan: Plan, number: number) => {
    plan.network(number)
    for (let at = 2; at < 7; at++) {
      const policy = { ingress: [`c${number}-2:80`], egress: [`c${number}-3:80`, 'internet:443'] }
      plan.container(endpointAt(number, at), { name: `c${number}-${at}`, policy })
    }
  }
  const site = await Site.open(
    (plan) => {
      for (let at = 0; at < containers / 5; at++) add(plan, 10 + at)
    },
    memoryWorld(new MemoryDatapath({ guard: true })),
  )
  const { forwarder } = site
  while (forwarder.prepare());
  // Every simulation begins by finding its port.
  const { topology } = forwarder
  const ingressOf = topology.ingressOf.bind(topology)
  let simulations = 0
  topology.ingressOf = (key) => {
    simulations++
    return ingressOf(key)
  }
  await site.change((plan) => add(plan, 9))
  while (forwarder.prepare());
  return simulations
}
