/** The read-only CLI collections for the objects that Docker and the agents manage. */

import { type Collection, readOnly, stored } from './collection.ts'
import { withDockerNames } from './docker-names.ts'
import { type Field, field, number, reference } from './field.ts'

const host = reference('host', 'host', 'host')
const router = reference('router', 'router', 'router')

function managed(name: string, kind: string, fields: readonly Field[]): Collection {
  return readOnly(stored({ name, alias: name, kind, fields }))
}

/** The Docker collections. */
export const dockerObjects: readonly Collection[] = [
  withDockerNames(
    managed('network', 'network', [
      reference('bridge', 'bridge', 'bridge'),
      router,
      field('gateway-mode', 'gatewayMode'),
      field('internal', 'internal'),
      number('mtu', 'mtu'),
      host,
      field('name', 'name'),
    ]),
    'name',
  ),
  withDockerNames(
    managed('endpoint', 'endpoint', [
      reference('network', 'network', 'network'),
      host,
      field('mac', 'mac'),
      field('address', 'address'),
      field('address6', 'address6'),
      field('interface', 'interface'),
      field('container', 'container'),
    ]),
    'container',
  ),
  managed('uplink', 'uplink', [
    router,
    host,
    field('interface', 'interface'),
    field('address', 'hostAddress'),
    field('mac', 'hostMac'),
  ]),
  managed('address-pool', 'pool', [
    field('space', 'space'),
    field('subnet', 'subnet'),
    field('range', 'range'),
    number('references', 'references'),
  ]),
  managed('address', 'address', [
    reference('pool', 'pool', 'address-pool'),
    field('address', 'address'),
    field('gateway', 'gateway'),
    host,
  ]),
]
