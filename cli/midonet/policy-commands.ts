/** The commands `midonet policy show`, `suggest`, `reset` and `release`. */

import type { Command } from 'commander'
import type { PolicyInForce, ProjectSuggestion, Suggestion } from '../../api/policy.ts'
import { formatProject, formatSuggestion, warningsOf } from '../../api/suggestion-text.ts'
import { escapeControls } from '../../text/escape.ts'
import type { Client } from '../client.ts'
import { CliError } from '../error.ts'
import { type AgentOptions, agentCommand, printJson, withAgent } from './agent-command.ts'
import { addStoredListCommands } from './policy-lists.ts'
import { formatPolicies, withoutReplicas } from './policy-view.ts'
import { printNote, resolveName } from './resolve.ts'
import { compactWidth, printText, type WideOption, withWide } from './terminal.ts'

interface PolicyOptions extends AgentOptions, WideOption {
  readonly json?: boolean
}

/** Adds the commands to `program`. */
export function addPolicyCommands(program: Command): void {
  const policy = program
    .command('policy')
    .description('Show and suggest network policies, and manage stored lists')

  withWide(agentCommand('show', policy))
    .alias('inspect')
    .description('Show the ingress and egress lists in force, and what each entry matches')
    .argument('[name]', 'Show only this container, service, project or network')
    .action(async (name: string | undefined, options: PolicyOptions) => {
      const query = new URLSearchParams(name === undefined ? {} : { name })
      const policies = (await withAgent(options, (client) =>
        client.call('GET', `/policy?${query}`),
      )) as readonly PolicyInForce[]
      if (name !== undefined && new Set(policies.map(({ project }) => project)).size > 1)
        printNote((await withAgent(options, (client) => resolveName(client, name))).note)
      if (options.json === true) printJson(policies)
      else
        printText(
          formatPolicies(
            compactWidth(options) === undefined ? policies : withoutReplicas(policies),
            name,
          ),
          options,
        )
    })

  addStoredListCommands(policy)

  agentCommand('suggest', policy)
    .description('Print a Compose file that allows the observed traffic of a project or network')
    .argument(
      '<name>',
      'A project or network whose containers have run with org.midonet.observe=true',
    )
    .option('-a, --all', 'Combine the observations of all hosts')
    .addHelpText(
      'after',
      '\nTo write the lists into your Compose files, run midonet enforce instead.',
    )
    .action(async (name: string, options: PolicyOptions & { readonly all?: boolean }) => {
      const subject = { name, all: options.all === true }
      if (options.json === true)
        return printJson(await withAgent(options, (client) => suggestByNetwork(client, subject)))
      const suggestion = await withAgent(options, (client) => suggest(client, subject))
      console.log(
        'project' in suggestion ? formatProject(suggestion) : formatSuggestion(suggestion),
      )
      for (const warning of warningsOf(suggestion))
        console.error(`midonet: ${escapeControls(warning)}`)
    })

  agentCommand('reset', policy)
    .description('Discard the observed traffic of a project or network, but not its lists')
    .argument('<name>', 'A project or network, which need not exist any more')
    .action(async (name: string, options: PolicyOptions) => {
      const { results, isProject } = await withAgent(options, (client) => reset(client, name))
      if (options.json === true) return printJson(isProject ? results : results[0])
      const owner = isProject ? `${name} on ` : ''
      for (const { network } of results)
        console.log(`discarded the observed traffic of ${owner}${network}`)
    })

  addRelease(policy)
}

function addRelease(policy: Command): void {
  agentCommand('release', policy)
    .description('Let Compose services start without the lists of a file that is now left out')
    .argument('<project>', 'The Compose project')
    .argument('[service]', 'Release only this service')
    .action(async (project: string, service: string | undefined, options: PolicyOptions) => {
      const result = (await withAgent(options, (client) =>
        client.call('POST', '/policy/release', { project, service }),
      )) as { readonly services: readonly string[] }
      if (options.json === true) return printJson(result)
      for (const name of result.services)
        console.log(`service ${name} of project ${project} may now start without a list`)
    })
}

/** A project or network, on this host or on all. */
interface Subject {
  readonly name: string
  readonly all?: boolean
}

/** Returns the suggestion for a project, or else for a network. Many projects give their name to a network. */
async function suggest(client: Client, subject: Subject): Promise<ProjectSuggestion | Suggestion> {
  try {
    return await readProject(client, subject)
  } catch (error) {
    if (!(error instanceof CliError) || error.cause !== 'NOT_FOUND') throw error
    return readSuggestion(client, subject)
  }
}

/** Returns the released JSON: the suggestion for a network, or else one for each network of a project. */
async function suggestByNetwork(client: Client, subject: Subject) {
  const isProject = (await observedNetworksOf(client, subject)).length > 0
  return isProject ? (await readProject(client, subject)).networks : readSuggestion(client, subject)
}

/** Discards the observation of a network, or the records of a Compose project on all its networks. */
async function reset(client: Client, name: string) {
  const discard = async (network: string, project?: string) =>
    (await client.call('POST', '/policy/reset', { network, project })) as {
      readonly network: string
    }
  try {
    return { results: [await discard(name)], isProject: false }
  } catch (error) {
    if (!(error instanceof CliError) || error.cause !== 'NOT_FOUND') throw error
    const own = await observedNetworksOf(client, { name })
    // A network takes precedence over a project of the same name, even if it has no observation.
    if (own.length === 0 || (await resolveName(client, name)).kind === 'network') throw error
    const results = await Promise.all(own.map((network) => discard(network, name)))
    return { results, isProject: true }
  }
}

/** Returns the observed networks of a project, or none if an observed network has that name. */
async function observedNetworksOf(client: Client, subject: Subject): Promise<readonly string[]> {
  const query = queryOf('name', subject)
  return (await client.call('GET', `/policy/observed?${query}`)) as readonly string[]
}

function queryOf(key: string, { name, all }: Subject): URLSearchParams {
  return new URLSearchParams({ [key]: name, ...(all && { all: 'true' }) })
}

async function readSuggestion(client: Client, subject: Subject): Promise<Suggestion> {
  const query = queryOf('network', subject)
  return (await client.call('GET', `/policy/suggestion?${query}`)) as Suggestion
}

async function readProject(client: Client, subject: Subject): Promise<ProjectSuggestion> {
  const query = queryOf('project', subject)
  return (await client.call('GET', `/policy/project-suggestion?${query}`)) as ProjectSuggestion
}
