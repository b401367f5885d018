/** Lookups of names that only Docker can resolve. A name is unknown only if Docker has responded. */
import { isStopped } from '../driver/container/record.ts'
import { type DockerContainer, DockerError } from '../driver/engine/docker.ts'
import type { DockerMirror } from '../driver/engine/mirror.ts'

/** Lists the running containers, in order to look up `name`. @throws DockerError */
export function listContainersFor(
  docker: Pick<DockerMirror, 'listContainers'>,
  name: string,
): Promise<readonly DockerContainer[]> {
  return lookingUp(name, docker.listContainers())
}

/** Looks up a local container by name. @throws DockerError */
export async function findContainer(
  docker: Pick<DockerMirror, 'listContainers' | 'isExpected' | 'client'>,
  name: string,
): Promise<DockerContainer | 'stopped' | undefined> {
  // The name becomes part of a URL.
  if (!/^[a-zA-Z0-9][\w.-]*$/.test(name) || !docker.isExpected()) return undefined
  const running = (await listContainersFor(docker, name)).find(
    (container) => container.name === name,
  )
  if (running !== undefined) return running
  const described = await lookingUp(name, docker.client.describe(name))
  return isStopped(described) ? 'stopped' : undefined
}

async function lookingUp<Result>(name: string, request: Promise<Result>): Promise<Result> {
  try {
    return await request
  } catch (error) {
    if (!(error instanceof DockerError)) throw error
    const message = `cannot look up ${name}, because Docker did not respond: ${error.message}`
    throw new DockerError(message, { cause: error })
  }
}
