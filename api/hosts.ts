/** The routes of `midonet host remove` and `midonet host admit`. */
import type { Express, Response } from 'express'
import { ApiError } from './error.ts'
import { readRequest, requests } from './request.ts'

/** The handlers. `host` is the name, the id or a prefix of the id. */
export interface HostCommands {
  remove(host: string, force: boolean): Promise<unknown>
  admit(host: string): Promise<unknown>
}

/** Adds the routes. */
export function serveHosts(
  app: Express,
  commands: HostCommands | undefined,
  respond: (response: Response, work: Promise<unknown>) => Promise<void>,
): void {
  const hosts = () => {
    if (commands === undefined) throw new ApiError('NOT_FOUND', 'host commands are not available')
    return commands
  }
  app.post('/hosts/remove', (request, response) => {
    const { host, force } = readRequest('host remove', requests.removeHost, request.body)
    return respond(response, hosts().remove(host, force))
  })
  app.post('/hosts/admit', (request, response) => {
    const { host } = readRequest('host admit', requests.admitHost, request.body)
    return respond(response, hosts().admit(host))
  })
}
