/** The work that the start of an application causes on a host with 200 containers, compared with 20. */
import { simulationsBeside } from '../isolation/applications.ts'
import type { Row } from './row.ts'

export async function benchPreparation(): Promise<Row[]> {
  const [ours, peer] = [await simulationsBeside(200), await simulationsBeside(20)]
  return [
    { name: 'start-simulations', unit: 'simulations', ours, peer, goal: 1.5, better: 'lower' },
  ]
}
