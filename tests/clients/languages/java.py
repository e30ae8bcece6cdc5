"""The Maven artifact of client/java. As the README says, it goes into the user's local repository."""

from pathlib import Path

from tests.clients.languages import DRIVERS, Installed, mutated, readme_program
from tests.integration.example_programs import QUICK, ROOT, need_java, run

PACKAGE = ROOT / "client/java"
COPY_LIBRARIES = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies"
OPTIONAL = "-DincludeGroupIds=tools.jackson,com.fasterxml,org.springframework,commons-logging"


def maven(home: Path, *words: str) -> None:
    run("mvn", "--batch-mode", "--quiet", *words, cwd=home, environment={"MAVEN_OPTS": " ".join(QUICK)})


def javac(home: Path, *words: str | Path) -> None:
    run("javac", *(f"-J{flag}" for flag in QUICK), "-d", "target", *words, cwd=home)


def install(home: Path) -> Installed:
    need_java()
    readme = PACKAGE / "README.md"
    dependency = readme_program(readme, "xml")
    project = (DRIVERS / "pom.xml").read_text().replace("<dependencies>", f"<dependencies>{dependency}")
    (home / "pom.xml").write_text(project)
    (home / "First.java").write_text(readme_program(readme, "java"))
    maven(home, "install", "-DskipTests", "-f", str(PACKAGE))
    maven(home, COPY_LIBRARIES)
    maven(home, COPY_LIBRARIES, "-f", str(PACKAGE), f"-DoutputDirectory={home}/optional", OPTIONAL)
    needed = f"{home}/target:{home}/target/dependency/*"
    with_optional = f"{needed}:{home}/optional/*"
    javac(home, "-cp", with_optional, "First.java", *DRIVERS.glob("*.java"))
    java = ["java", *QUICK, "-cp"]
    output = "SNAPSHOT, key=device/17/mode, value=eco"
    return Installed([*java, with_optional, "Driver"], [*java, needed, "First"], output)


def plant(installed: Installed, home: Path) -> list[str]:
    source = PACKAGE / "src/main/java/holdfast/client/NearCache.java"
    (home / source.name).write_text(mutated(source, "= proof.provenAt;", "= Moment.now();"))
    *java, path, main = installed.driver
    javac(home, "-cp", path, source.name)
    return [*java, f"{home}/target:{path}", main]


def build_service(_: Installed, home: Path) -> list[str]:
    maven(home, "package")
    return ["java", *QUICK, "-jar", f"{home}/target/service.jar"]
