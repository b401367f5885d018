/** The cases in which the history test does not demand an allowed connection. Safety has no exceptions. */

import type { Application, Service } from './application.ts'
import type { Container } from './containers.ts'
import type { Machine } from './machine.ts'
import { hasList, isObserved } from './oracle.ts'
import type { Path } from './paths.ts'

export const exceptions = {
  /**
   * Compose drops the alias of a container that it reconnects, also on the bridge driver, and so does `docker network
   * connect`. Entries with that name then need not match, and the status may have `service-name-lost`.
   */
  hasLostAlias: (container: Container) =>
    !container.isOneOff &&
    Object.keys(container.inspected?.NetworkSettings.Networks ?? {}).some(
      (network) => !container.namesOn(network.replace('app_', '')).includes(container.service),
    ),

  /** When live restore is switched off, Docker stops the running containers as a user would, also on the bridge driver. */
  staysStopped: ({ hasStoppedContainers }: Machine, { restart }: Service) =>
    hasStoppedContainers && restart === 'unless-stopped',

  /** The manual says that the containers of a host that leaves its cluster cannot reach those on other hosts. */
  endsWithMembership: ({ index }: Machine, { client, server }: Path) =>
    client.container !== undefined &&
    server.container !== undefined &&
    (client.container.host === index) !== (server.container.host === index),

  /** The manual says that the flows of observed traffic expire, so that this traffic needs the agent. */
  isObserved: (application: Application, { client, server }: Path) =>
    [client, server].some(
      ({ container }) => container && isObserved(application, container.service),
    ),

  /**
   * The manual says that a new connection needs the agent if a DNS name allows it, or if its external address is
   * close to a member of an address group. Only containers with lists have such rules.
   */
  isNewAndExternal: (application: Application, { client, server }: Path) =>
    (client.container === undefined || server.container === undefined) &&
    hasList(application, (client.container ?? server.container)?.service ?? ''),
} as const
