/** The connection of dockerode to Docker's socket. */
import { Agent, type ClientRequest, type ClientRequestArgs } from 'node:http'
import { inspect } from 'node:util'
import Dockerode from 'dockerode'

declare module 'http' {
  interface Agent {
    /** Node.js calls it for each request. Its types omit it. */
    addRequest(request: ClientRequest, options: ClientRequestArgs): void
  }
}

/**
 * Fails a request whose response breaks off, as when Docker is killed. docker-modem watches only the request for
 * errors, so the caller would wait until its timeout.
 */
class DockerAgent extends Agent {
  override addRequest(request: ClientRequest, options: ClientRequestArgs): void {
    request.once('response', (response) =>
      response.once('error', (error) => request.emit('error', error)),
    )
    super.addRequest(request, options)
  }

  /** docker-modem formats the options of each request, even without debugging. That would cover every open socket. */
  [inspect.custom](): string {
    return 'DockerAgent'
  }
}

/** It has the settings of the default agent of Node.js. */
const agent = new DockerAgent({ keepAlive: true, timeout: 5_000 })

/**
 * Creates a client for the given socket. DOCKER_HOST is hidden meanwhile, because docker-modem would prefer
 * it and would then also read the other variables of the Docker CLI.
 */
export function clientOf(options: Dockerode.DockerOptions): Dockerode {
  const { DOCKER_HOST } = process.env
  const withAgent = { ...options, agent }
  delete process.env.DOCKER_HOST
  try {
    return new Dockerode(withAgent)
  } finally {
    if (DOCKER_HOST !== undefined) process.env.DOCKER_HOST = DOCKER_HOST
  }
}
