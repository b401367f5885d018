/** The cases in which the history test does not demand an allowed connection. Safety has no exceptions. */

import {
  type Application,
  bridgeNames,
  isBridge,
  networkKeyOf,
  type Service,
} from './application.ts'
import type { Container } from './containers.ts'
import { dnsOf } from './definition.ts'
import type { Machine } from './machine.ts'
import { allowsByName, enforced, isNearHostEntry } from './oracle.ts'
import { mustWork, type Path } from './paths.ts'

export const exceptions = {
  /**
   * Compose drops the alias of a container that it reconnects, also on the bridge driver, and so does `docker network
   * connect`. That name then does not resolve, and the status may have `service-name-lost`.
   */
  hasLostAlias: (container: Container) =>
    !container.isOneOff &&
    Object.keys(container.inspected?.NetworkSettings.Networks ?? {}).some(
      (network) => !container.namesOn(networkKeyOf(network)).includes(container.service),
    ),

  /**
   * The DNS proxy applies the lists also to a container whose default route is on a bridge network. Docker's default
   * network has no resolver of its own.
   */
  mayNotResolve(application: Application, { service, gateway }: Container) {
    const definition = application.services.find(({ name }) => name === service)
    const hasProxy = definition !== undefined && dnsOf(application, definition) !== undefined
    return gateway === bridgeNames.builtIn || (isBridge(application, gateway) && hasProxy)
  },

  /** When live restore is switched off, Docker stops the running containers as a user would, also on the bridge driver. */
  staysStopped: ({ hasStoppedContainers }: Machine, { restart }: Service) =>
    hasStoppedContainers && restart === 'unless-stopped',

  /** The manual says that the containers of a host that leaves its cluster cannot reach those on other hosts. */
  endsWithMembership: ({ index }: Machine, { client, server }: Path) =>
    client.container !== undefined &&
    server.container !== undefined &&
    (client.container.host === index) !== (server.container.host === index),

  /** The manual says that the traffic which observe mode reports needs the agent, because its flows expire. */
  isObserved: (application: Application, path: Path) => !mustWork(enforced(application), path),

  /**
   * The manual says that a new connection needs the agent if it goes to the address of a DNS name in the list, or if
   * its external address is close to a member of an address group. Only `host` has external members.
   */
  isNewAndExternal(application: Application, { client, server, domain }: Path) {
    const [own, external] = client.container === undefined ? [server, client] : [client, server]
    const side = { service: own.container?.service ?? '', network: own.network ?? '' }
    const file = enforced(application)
    return (
      external.container === undefined &&
      (allowsByName(file, side, domain ?? '') || isNearHostEntry(file, side, external.address))
    )
  },
} as const
