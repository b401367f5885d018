/** The routes behind `midonet policy set`, `add`, `remove`, `ls` and `rm`, and their responses. */

import type { Response } from 'express'
import { readRequest, requests } from './request.ts'
import { jsonBody, type Routes, respond } from './routes.ts'

/** A container, a network's default or a host's default that refers to a stored list. */
export interface ListUser {
  readonly kind: 'container' | 'network' | 'host'
  readonly name: string
  readonly direction: 'ingress' | 'egress'
  /** The host of a container or network. A Swarm network has none. */
  readonly host?: string
}

/** A stored list. */
export interface StoredList {
  readonly name: string
  readonly entries: readonly string[]
  readonly users: readonly ListUser[]
}

/** A stored list after a change. */
export interface ChangedList extends StoredList {
  readonly created: boolean
  readonly added: readonly string[]
  readonly removed: readonly string[]
  /** The hosts that have containers with the list, and whose agents are down. They apply the change at their start. */
  readonly pendingHosts: readonly string[]
}

/** The operations that change the entries of a list. */
export type ListOperation = 'set' | 'add' | 'remove'

/** A change of a list, with the name and the entries as typed. */
export interface ListChange {
  readonly operation: ListOperation
  readonly name: string
  readonly entries: readonly string[]
  /** Returns whether the client has stopped waiting. Its change must then not overwrite a later one. */
  readonly isAbandoned: () => boolean
}

/** The handlers of the routes. Each rejects with an ApiError. */
export interface StoredListSource {
  list(): Promise<readonly StoredList[]>
  get(name: string): Promise<StoredList>
  change(change: ListChange): Promise<ChangedList>
  /** Returns the deleted list. */
  delete(name: string, isAbandoned: () => boolean): Promise<StoredList>
}

/** Adds the routes. */
export function storedListRoutes(source: StoredListSource): Routes {
  const abandonment = (response: Response) => () => response.destroyed || response.headersSent
  const change = (operation: ListOperation, name: unknown, body: unknown, response: Response) => {
    const { entries } = readRequest(operation, requests.storedList, body)
    const isAbandoned = abandonment(response)
    return respond(response, source.change({ operation, name: String(name), entries, isAbandoned }))
  }
  return (app) => {
    app.get('/policy/lists', (_, response) => respond(response, source.list()))
    app.get('/policy/lists/:name', ({ params }, response) =>
      respond(response, source.get(params.name)),
    )
    app.put('/policy/lists/:name', ...jsonBody, ({ params, body }, response) =>
      change('set', params.name, body, response),
    )
    for (const operation of ['add', 'remove'] as const)
      app.post(`/policy/lists/:name/${operation}`, ...jsonBody, ({ params, body }, response) =>
        change(operation, params.name, body, response),
      )
    app.delete('/policy/lists/:name', ({ params }, response) =>
      respond(response, source.delete(params.name, abandonment(response))),
    )
  }
}
