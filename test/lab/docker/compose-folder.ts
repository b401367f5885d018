/** The folder of a Compose application on a machine, in which a member of Docker's group types commands. */
import { mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { dirname } from 'node:path'
import { stripVTControlCharacters } from 'node:util'
import { project } from '../../../packaging/project.ts'
import { main } from '../bundle.ts'
import { type Engine, EngineError, type Result } from '../engine.ts'
import { type ComposeVersion, composePrograms } from './compose.ts'

/** Installs the commands for that user. Only Compose 2 and later can be a plugin of `docker`. */
export async function installCommands(
  engine: Engine,
  versions: readonly ComposeVersion[],
): Promise<void> {
  await engine.sh(`mkdir -p /run/apps /run/tools/build; cp -r ${dirname(main)} /run/tools/build/bundle
    cp ${project}/package.json /run/tools
    printf '#!/bin/sh\\nexec ${process.execPath} /run/tools/build/bundle/cli.js "$@"\\n' >/run/tools/midonet`)
  for (const version of new Set(versions)) {
    const tools = `/run/tools/${version}`
    await engine.sh(`mkdir -p ${tools}/bin ${tools}/plugin/cli-plugins; touch ${tools}/bin/docker-compose
      mount --bind ${composePrograms[version]()} ${tools}/bin/docker-compose
      ln -s ${tools}/bin/docker-compose ${tools}/plugin/cli-plugins/`)
  }
  await engine.sh('chmod +x /run/tools/midonet')
}

export class ComposeFolder {
  readonly path: string
  /** The name under which the user has Compose. */
  readonly program: string
  /** The variables of the user's shell. */
  readonly variables: Record<string, string>
  readonly #engine: Engine

  constructor(engine: Engine, name: string, version: ComposeVersion, isPlugin = false) {
    const tools = `/run/tools/${version}`
    this.#engine = engine
    this.path = `/run/apps/${name}`
    this.program = isPlugin ? 'docker compose' : 'docker-compose'
    this.variables = {
      HOME: '/run/apps',
      PATH: `${isPlugin ? '' : `${tools}/bin:`}/run/tools:/usr/bin:/bin`,
      ...(isPlugin && { DOCKER_CONFIG: `${tools}/plugin` }),
      // The engine of Debian 12 is older than the API version that Compose 5 asks for by default.
      ...(!process.env.MIDONET_ENGINE_ROOT && { DOCKER_API_VERSION: '1.41' }),
    }
  }

  async write(files: Readonly<Record<string, string>>): Promise<void> {
    mkdirSync(this.#outer(''), { recursive: true })
    for (const [name, text] of Object.entries(files)) writeFileSync(this.#outer(name), text)
    await this.#engine.sh(`chown -R 1000:1000 ${this.path}`)
  }

  /** Returns the texts of all files. */
  read(): Record<string, string> {
    const files = readdirSync(this.#outer(''), { withFileTypes: true }).filter(
      (one) => !one.isDirectory(),
    )
    return Object.fromEntries(
      files.map(({ name }) => [name, readFileSync(this.#outer(name), 'utf8')]),
    )
  }

  run(script: string): Promise<Result> {
    const asUser = 'setpriv --reuid 1000 --regid 1000 --groups $(stat -c %g /run/docker.sock)'
    const variables = Object.entries(this.variables).map(([name, value]) => `${name}=${value}`)
    return this.#engine.run(
      'sh',
      '-c',
      `cd ${this.path}; exec ${asUser} env "$@"`,
      'sh',
      ...variables,
      'sh',
      '-ec',
      script,
    )
  }

  /** Runs a script, and returns its output. @throws EngineError if it fails */
  async must(script: string): Promise<string> {
    const { code, stdout, stderr } = await this.run(script)
    if (code !== 0) throw new EngineError(`${script}: ${stdout}${stderr}`)
    return stdout
  }

  /** Runs Compose. @throws EngineError */
  compose(words: string): Promise<string> {
    return this.must(`${this.program} ${words}`)
  }

  /** Runs a command in a terminal of 80 columns, and types each answer after a question. */
  async inTerminal(command: string, ...answers: readonly string[]): Promise<string> {
    const shown = `/tmp/shown-${this.path.split('/').at(-1)}`
    const typed = answers.map(
      (answer, at) =>
        `timeout 90 sh -c 'until [ $(grep -c "? [[(]" ${shown}) -gt ${at} ]; do sleep 0.1; done'; echo '${answer}';`,
    )
    // The terminal would end with its input.
    const rest = `timeout 110 sh -c 'until grep -q "^status [0-9]" ${shown}; do sleep 0.1; done'`
    await this.run(
      `: >${shown}; (${typed.join(' ')} ${rest}) | NO_COLOR=1 script -qfc 'stty cols 80; ${command}; echo status $?' /dev/null >${shown}`,
    )
    return stripVTControlCharacters(await this.#engine.sh(`cat ${shown}; rm ${shown}`)).replaceAll(
      '\r',
      '',
    )
  }

  #outer(name: string): string {
    return `/proc/${this.#engine.pid}/root${this.path}/${name}`
  }
}
