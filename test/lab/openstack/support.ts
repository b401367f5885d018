/** The classification of Neutron's and Octavia's attributes, which the drivers, the manual and the tests share. */
import { readProjectFile } from '../install/manual.ts'
import type { Controller } from './controller.ts'

export type Service = 'neutron' | 'octavia'

/** The attributes of one resource. The service itself applies those under `server`. */
export interface Support {
  readonly implemented?: readonly string[]
  readonly server?: readonly string[]
  readonly rejected?: readonly string[]
  readonly note?: string
}

export const support: Readonly<Record<Service, Readonly<Record<string, Support>>>> & {
  readonly common: readonly string[]
} = JSON.parse(readProjectFile('openstack/midonet_openstack/support.json'))

/** Returns the attributes of the installed service as `resource.attribute`, and those of them that have no class. */
export async function enumerate(controller: Controller, service: Service) {
  const output = await controller.sh(`python3 /project/test/openstack/attributes.py ${service}`)
  const found: Record<string, string[]> = JSON.parse(output.trim().split('\n').at(-1) ?? '')
  const all = new Set<string>()
  const unclassified = new Set<string>()
  for (const [name, attributes] of Object.entries(found)) {
    // An alias is a second path to the same QoS rules.
    const resource = name.replace(/^alias_/, '')
    const { implemented = [], server = [], rejected = [] } = support[service][resource] ?? {}
    const classified = [...support.common, ...implemented, ...server, ...rejected]
    for (const attribute of attributes) {
      all.add(`${resource}.${attribute}`)
      if (!classified.includes(attribute)) unclassified.add(`${resource}.${attribute}`)
    }
  }
  return { all, unclassified: [...unclassified] }
}
