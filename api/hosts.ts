/** The routes of `midonet host remove` and `midonet host admit`. */

import { readRequest, requests } from './request.ts'
import { jsonBody, type Routes, respond } from './routes.ts'

/** A removal may first wait for a restart of etcd (cluster/patience.ts). The CLI waits 30 s. */
const removalMs = 25_000

/** The handlers. `host` is the name, the id or a prefix of the id. */
export interface HostCommands {
  remove(host: string, force: boolean): Promise<unknown>
  admit(host: string): Promise<unknown>
}

/** Adds the routes. */
export function hostRoutes(commands: HostCommands): Routes {
  return (app) => {
    app.post('/hosts/remove', ...jsonBody, (request, response) => {
      const { host, force } = readRequest('host remove', requests.removeHost, request.body)
      return respond(response, commands.remove(host, force), removalMs)
    })
    app.post('/hosts/admit', ...jsonBody, (request, response) => {
      const { host } = readRequest('host admit', requests.admitHost, request.body)
      return respond(response, commands.admit(host))
    })
  }
}
