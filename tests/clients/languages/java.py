"""The Maven artifact of client/java. As the README says, it goes into the user's local repository."""

import shutil
from pathlib import Path

from tests.clients.languages import DRIVERS, Installed, readme_program
from tests.integration.example_programs import QUICK, ROOT, need, run

COPY_LIBRARIES = "org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies"


def install(home: Path) -> Installed:
    need("default-jdk-headless maven", shutil.which("javac"), shutil.which("mvn"))
    package = ROOT / "client/java"
    readme = package / "README.md"
    dependency = readme_program(readme, "xml")
    project = (DRIVERS / "pom.xml").read_text().replace("<dependencies>", f"<dependencies>{dependency}")
    (home / "pom.xml").write_text(project)
    (home / "First.java").write_text(readme_program(readme, "java"))
    for words in (("install", "-DskipTests", "-f", str(package)), (COPY_LIBRARIES,)):
        run("mvn", "--batch-mode", "--quiet", *words, cwd=home, environment={"MAVEN_OPTS": " ".join(QUICK)})
    path = ("-cp", f"{home}/target:{home}/target/dependency/*")
    run(
        "javac",
        *(f"-J{flag}" for flag in QUICK),
        *path,
        "-d",
        "target",
        "First.java",
        DRIVERS / "Driver.java",
        cwd=home,
    )
    java = ["java", *QUICK, *path]
    return Installed([*java, "Driver"], [*java, "First"], "SNAPSHOT, key=device/17/mode, value=eco")
