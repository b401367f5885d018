/** The names by which `midonet run` and the agent recognize the objects of a job. */

/** The label of a job's container and network. Labels with the prefix of options would be reported as mistakes. */
export const jobLabel = 'midonet.job'

/** The label of a job's network with the job's name, which is that of its own container. */
export const jobNameLabel = 'midonet.job.name'

/** The label of a container with its name as a service. It is empty for the job's own container. */
export const jobServiceLabel = 'midonet.job.service'

/** The name by which the services reach the job's own container. */
export const jobAlias = 'job'

/** The name by which a job reaches the host. */
export const hostAlias = 'host.docker.internal'

/** The form of a job's id. */
export const jobIdPattern = /^[0-9a-f]{12}$/

const networkPrefix = 'midonet-job-'

/** Returns the name of a job's network, and of the stored list with the job's own entries. */
export function jobNetworkName(id: string): string {
  return `${networkPrefix}${id}`
}

/** Returns the id of the job whose network has this name. */
export function jobOfNetwork(name: string): string | undefined {
  const id = name.slice(networkPrefix.length)
  return name.startsWith(networkPrefix) && jobIdPattern.test(id) ? id : undefined
}

/** Returns the directory of the sockets on which the commands listen while their jobs run. Each is named by its id. */
export function jobSocketFolder(runDir: string): string {
  return `${runDir}/jobs`
}
